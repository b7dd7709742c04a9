package cfs

import (
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// checkGenerations fails if old files of a root have none. ext4 takes the handle of such a file for whatever has its
// inode later (ext4_nfs_get_inode in fs/ext4/super.c), so a client opens another file than it means.
func checkGenerations(root string) error {
	const getVersion = 0x80087601 // FS_IOC_GETVERSION
	for _, name := range []string{"etc/passwd", "etc/services", "etc/shells", "etc/profile", "usr/bin/env"} {
		fd, err := unix.Open(filepath.Join(root, name), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		if err != nil {
			continue
		}
		var fs unix.Statfs_t
		generation, err := unix.IoctlGetInt(fd, getVersion)
		if errors.Join(err, unix.Fstatfs(fd, &fs), unix.Close(fd)) == nil && fs.Type == unix.EXT4_SUPER_MAGIC &&
			generation == 0 {
			return fmt.Errorf("/%s has no generation number, as after mke2fs -d: for %d s after such a file is "+
				"replaced, other nodes may read another one; copy the root to a file system that was made empty",
				name, cacheTime)
		}
	}
	return nil
}
