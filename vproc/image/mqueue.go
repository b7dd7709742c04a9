package image

import (
	"cmp"
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/keeper"
)

// A POSIX message queue stays where it is. Path is the name of a copy of what stands for one of another node, which
// keeps it open while the process is nowhere.

// queueTime is how long the role iod has for a copy.
const queueTime = 10 * time.Second

func isQueue(f *openFile) bool {
	const mqueueMagic = 0x19800202 // ipc/mqueue.c
	var fs unix.Statfs_t
	return strings.HasPrefix(f.link, call.QueueFiles) ||
		f.stat.Mode&unix.S_IFMT == unix.S_IFREG && f.stat.Size == queueSize && unix.Fstatfs(f.own, &fs) == nil &&
			fs.Type == mqueueMagic
}

// queueSize is what stat(2) says of each queue. It spares other files statfs(2), which may ask their server.
const queueSize = 80

func describeQueue(s *Snapshot, f *openFile) error {
	name, far := strings.CutPrefix(f.link, call.QueueFiles)
	switch _, err := os.Lstat(f.link + call.QueueNotifies); {
	case s.keeper == nil:
		return errors.New("a message queue cannot be saved")
	case !far:
		return errors.New("it is a message queue of this node, which no call by it would reach from another one")
	case err == nil:
		return errors.New("it is a message queue by which a process waits for a notification")
	}
	name, err := copyQueue(context.Background(), api.CopyQueue{Name: name})
	f.Path, f.Locks = []byte(name), nil
	return err
}

func reopenQueue(r *Restorer, f *File) (int, error) {
	name, err := copyQueue(r.ctx, api.CopyQueue{Name: string(f.Path), Close: true})
	if err != nil {
		return -1, err
	}
	fd, err := r.keep(unix.Open(call.QueueFiles+name, unix.O_RDWR|unix.O_CLOEXEC, 0))
	return fd, cmp.Or(err, unix.Flock(fd, unix.LOCK_SH))
}

func copyQueue(ctx context.Context, p api.CopyQueue) (name string, err error) {
	ctx, cancel := context.WithTimeout(ctx, queueTime)
	defer cancel()
	c, err := api.DialPath(ctx, keeper.IODSocket)
	if err != nil {
		return "", errors.New("this node shares no message queues")
	}
	defer func() { _ = c.Close() }()
	err = c.Call(ctx, api.MethodCopyQueue, p, &name)
	return name, err
}
