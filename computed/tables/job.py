"""Table of pending jobs for requests accepted with 202; see core/jobs/queue.py."""

from __future__ import annotations

from typing import TypedDict

from computed.tables.metadata import metadata
from computed.tables.server_json import EmbeddedFlavor, EmbeddedImage
from core.jobs import queue


class BackupRetention(TypedDict):
    """The number of backups of one type to keep."""

    backup_type: str
    rotation: int


class RootDiskColumns(TypedDict, total=False):
    """The columns of a server that a rebuild changes together with the root disk."""

    image_id: str
    image: EmbeddedImage
    root_device: str


class JobParameters(TypedDict, total=False):
    """The parameters of compute jobs. Comments name the job kinds, without `server.`."""

    action_id: str  # build, and every job from `start_action`.
    task: str | None  # Every job from `start_action`: the task state that the action set.
    was: str  # Every job from `start_action`: the `vm_state` before the action.
    power: str  # power: the desired power state.
    number: int  # power, disk.grow: the number of the host command, or 0 for none.
    part_id: str  # disk.attach, disk.detach, nic.attach, nic.detach: the disk or interface.
    disk_id: str  # rescue, rebuild, disk.drop
    before: RootDiskColumns  # rebuild: the values that a failure restores.
    image_id: str  # image, volumes_image, shelve, unshelve, reimage. The last three allow "".
    image: EmbeddedImage  # reimage
    contents_id: str  # reimage: the root volume's new contents, once requested.
    backup: BackupRetention  # image
    quiesce: bool  # image, volumes_image: freeze the guest's file systems.
    snapshot_id: str  # image, shelve: the root disk's snapshot, once requested.
    filled: bool  # image, shelve: the image has its contents.
    snapshot_ids: list[str]  # volumes_image
    started: bool  # volumes_image: the deferred snapshots have started.
    flavor: EmbeddedFlavor  # resize
    host: str  # resize, revert, evacuate: the target host. build: the requested host, if any.
    migration_id: str  # resize, revert, evacuate, live_migrate
    steps: list[str]  # On bare metal: the operations that the job has started on the node.
    power_on: bool  # revert, evacuate. resize: also confirm the resize.


JobRow = queue.JobRow[JobParameters]
job = queue.job_table("compute_job", metadata, JobParameters)
