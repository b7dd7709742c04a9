package procfs

import (
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
)

// ProcessOf is the process whose directory in the view f is. Who serves a file system of his own can make one that
// looks so: what is done to the process is to be judged as if its caller had named the PID.
func ProcessOf(f *os.File) (pid id.PID, ok bool) {
	_ = sys.Control(f, func(fd int) error {
		var st unix.Statx_t
		const flags = unix.AT_EMPTY_PATH | unix.AT_STATX_DONT_SYNC
		if err := unix.Statx(fd, "", flags, unix.STATX_TYPE|unix.STATX_INO, &st); err != nil {
			return err
		}
		if st.Mode&unix.S_IFMT != unix.S_IFDIR {
			return nil
		}
		owner, is := processOfInode(st.Ino)
		var fs unix.Statfs_t // CFS, which may use the same inode numbers, has blocks
		if is && unix.Fstatfs(fd, &fs) == nil && fs.Type == unix.FUSE_SUPER_MAGIC && fs.Blocks == 0 {
			pid, ok = owner, true
		}
		return nil
	})
	return pid, ok
}
