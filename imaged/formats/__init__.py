"""Detection and safety checks for disk image formats.

Parsers are pure generators that yield the byte ranges they need and receive the bytes. The same
parser can therefore read a volume, a file or fuzzer input. Every number from the file is
bounds-checked before use.
"""
