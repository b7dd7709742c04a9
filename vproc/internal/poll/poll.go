package poll

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// wake tells who waits for c, of capacity 1, that there is something to look at.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func Closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// soon waits for a state of another process that announces it to nobody, and reports whether it has come in time.
func Until(ctx context.Context, limit time.Duration, is func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for range retry.Until(ctx, 200*time.Microsecond, 10*time.Millisecond) {
		if is() {
			return true
		}
	}
	return false
}

// readable reports whether there is input, or a process has ended: the pidfd of a zombie polls as ended.
func Readable(fd uintptr) bool {
	p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(p, 0)
	return err == nil && n == 1
}

// awaitEnd waits until the process pid has ended, and reports whether it has before
// done was closed.
func WaitExit(pid int32, done <-chan struct{}) bool {
	fd, err := unix.PidfdOpen(int(pid), unix.PIDFD_NONBLOCK)
	if err != nil {
		return err == unix.ESRCH
	}
	f := os.NewFile(uintptr(fd), "pidfd") // non-blocking: the poller waits for it
	ended := make(chan bool, 1)
	go func() {
		raw, err := f.SyscallConn()
		if err == nil {
			err = raw.Read(func(fd uintptr) bool {
				return unix.PidfdSendSignal(int(fd), 0, nil, 0) == unix.ESRCH || Readable(fd)
			})
		}
		ended <- err == nil
	}()
	select {
	case <-done:
		_ = f.Close() // which ends the read
		<-ended
		return false
	case is := <-ended:
		_ = f.Close()
		return is
	}
}
