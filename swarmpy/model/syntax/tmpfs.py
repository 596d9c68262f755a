"""The mount options that the Engine and the kernel accept for a tmpfs."""

import re

TMPFS_OPTION = re.compile(
    r"(?:no)?(?:suid|dev|exec|mand|(?:dir|rel|strict)?atime)|r[ow]|(?:a|dir)?sync|defaults|noswap|remount"
    r"|r?(?:bind|private|shared|slave|unbindable)|mpol=.*|mode=[0-7]+|[ug]id=(?:\d+|0x[\da-f]+)"
    r"|(?:size|nr_inodes|nr_blocks)=(?:\d+|0x[\da-f]+)[kmgtpeKMGTPE]?%?|"
)
