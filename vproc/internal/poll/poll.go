package poll

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

// Wake notifies the receiver of c, which must have capacity 1. It does not block.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Closed reports whether c is closed.
func Closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Until polls a condition for which there is no notification, and reports whether it became true within limit.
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

// Readable reports whether fd has input. A pidfd is readable once its process has exited, even as a zombie.
func Readable(fd uintptr) bool {
	p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(p, 0)
	return err == nil && n == 1
}

// WaitExit waits for a process to exit. It returns false if done is closed first.
func WaitExit(pid int32, done <-chan struct{}) bool {
	fd, err := unix.PidfdOpen(int(pid), unix.PIDFD_NONBLOCK)
	if err != nil {
		return err == unix.ESRCH
	}
	f := os.NewFile(uintptr(fd), "pidfd") // non-blocking, so the runtime's poller handles it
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
		_ = f.Close() // interrupts the read
		<-ended
		return false
	case is := <-ended:
		_ = f.Close()
		return is
	}
}

// KeepPolling must precede a read from a connection on a locked thread, if latency matters. When such a goroutine
// blocks, the runtime starts no thread to poll the network while another one is in a system call, as a tracer is
// (handoffp in runtime/proc.go). Data would then wait for up to 10 ms. The thread that runs a new goroutine does poll.
func KeepPolling() { go func() {}() }
