package sys

import "encoding/binary"

// The kernel does not know the locks that a server of FUSE keeps, so a regular file of CFS tells them by ioctl(2).
// The result is how many there are, or E2BIG; the argument gets a CFSLock for each.
const (
	// CFSOwnLocks are those of all who have locked through this open file description.
	CFSOwnLocks = 2<<30 | CFSLocksSize<<16 | 'C'<<8 | 0xf0 // _IOR
	// CFSNodeLocks are all that this node has on the file.
	CFSNodeLocks = CFSOwnLocks + 1
	// CFSLocksSize is the size of the argument, in bytes.
	CFSLocksSize = 16000
)

// CFSLock is one of fcntl(2) or of flock(2).
type CFSLock struct {
	Start, End   int64 // its first and last byte; math.MaxInt64: to the end
	Write, Flock bool
}

// CFSLocks makes one of these requests.
func CFSLocks(fd int, request uintptr) ([]CFSLock, error) {
	arg := make([]byte, CFSLocksSize)
	n, err := Ioctl(fd, request, arg)
	if err != nil {
		return nil, err
	}
	locks := make([]CFSLock, min(n, CFSLocksSize))
	_, err = binary.Decode(arg, binary.NativeEndian, locks)
	return locks, err
}
