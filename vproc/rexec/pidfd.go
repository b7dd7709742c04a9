package rexec

import (
	"os"

	"golang.org/x/sys/unix"
)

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

// readable reports whether there is input, or a process has ended: the pidfd of a zombie polls as ended.
func Readable(fd uintptr) bool {
	p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(p, 0)
	return err == nil && n == 1
}
