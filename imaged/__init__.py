"""The image service: OpenStack's Image API v2.

Image data is stored in frozen volumes, which are volumes made immutable by a snapshot. An image's
boot form is its data in raw format, from which block storage clones volumes. Images in other disk
formats are converted to get one.
"""
