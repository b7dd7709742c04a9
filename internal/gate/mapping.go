package gate

import (
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
)

// Of the mappings that are caught the Desk is told only those of one file system: that whose device number the link
// call.MappedLink leads to.

// Device is the number of the file system that has a file, as that link says it. No server is asked.
func Device(dir int, path string) (string, error) {
	var st unix.Statx_t
	if err := unix.Statx(dir, path, unix.AT_STATX_DONT_SYNC|unix.AT_EMPTY_PATH, 0, &st); err != nil {
		return "", err
	}
	return fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor), nil
}

// mapsShared reports whether a call of mmap(2) is for the Desk.
func (c *caught) mapsShared() bool {
	return onShm(c.g.ids.dir, strconv.Itoa(int(c.n.TID))+"/fd/"+strconv.Itoa(int(int32(c.n.Args[4]))))
}

// mapsRing reports whether a call maps the submission entries of an io_uring(7) instance.
func (c *caught) mapsRing() bool {
	const entries = 0x10000000 // IORING_OFF_SQES
	if deskNumber(&c.n) != call.MmapX64 || c.n.Args[5] != entries {
		return false
	}
	file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", c.n.TID, int32(c.n.Args[4]))) // the kernel reports EBADF
	return file == "anon_inode:[io_uring]"
}

// gconvSize is the length of the one file that most programs map as shared: the C library's list of character sets,
// in each locale but "C". None of them shall wait for a daemon. It is 0 if there is none.
func gconvSize() uint32 {
	for _, dir := range []string{"/usr/lib/x86_64-linux-gnu", "/usr/lib64", "/usr/lib"} {
		if st, err := os.Stat(dir + "/gconv/gconv-modules.cache"); err == nil {
			return uint32(st.Size())
		}
	}
	return 0
}
