package devshm

import (
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/rate"
	"ssi/internal/sys"
)

// failureBurst is the number of failures that are logged at once. After that, one per second is.
const failureBurst = 20

// failureLog limits the messages about requests that have failed with EIO.
type failureLog struct {
	mu    sync.Mutex
	limit rate.Bucket
}

// ioError returns EIO with a cause for the log.
func ioError(cause any) error { return fmt.Errorf("%w: %v", unix.EIO, cause) }

// errnoFor returns the error number for a request on a file. It logs the cause of EIO, which the program cannot see.
func (s *Server) errnoFor(op fuse.Op, node uint64, err error) unix.Errno {
	e := sys.Errno(err)
	if e != unix.EIO {
		return e
	}
	s.failures.mu.Lock()
	defer s.failures.mu.Unlock()
	if s.failures.limit.Take(time.Now()) {
		s.host.Log.Warn("a call in /dev/shm has failed", "op", "devshm", "request", op, "inode", s.inode(node),
			"err", err)
	}
	return e
}
