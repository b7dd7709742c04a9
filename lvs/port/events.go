package port

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sockdiag"
	"ssi/internal/sys"
	"ssi/lvs/table"
)

// maxCPUs is NR_CPUS of the largest kernels.
const maxCPUs = 8192

// events tells that the listeners of a protocol may have changed, in this network namespace or another.
// A nil *events never does.
type events struct {
	fds   []unix.PollFd // the first is an eventfd, which ends a wait
	rings [][]byte
	ended int // a socket on which sock_diag(7) tells of those that were closed, or -1
}

func openEvents(p table.Proto) (*events, error) {
	stop, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	e := &events{ended: -1}
	e.add(stop)
	if p == table.TCP { // to TCP_LISTEN, or from there to TCP_CLOSE: each new connection comes from there, too
		err = e.trace("sock/inet_sock_set_state", "newstate == 10 || (oldstate == 10 && newstate == 7)")
	} else if err = e.trace("syscalls/sys_exit_bind", "ret == 0"); err == nil { // UDP has no tracepoint for it
		err = e.hearEnds()
	}
	if err != nil {
		e.close()
		return nil, err
	}
	return e, nil
}

func (e *events) add(fd int) { e.fds = append(e.fds, unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}) }

// trace listens to a tracepoint on each CPU that is online.
func (e *events) trace(name, filter string) error {
	number, err := tracepoint(name)
	if err != nil {
		return fmt.Errorf("tracepoint %s: %w", name, err)
	}
	for cpu := range maxCPUs {
		fd, err := unix.PerfEventOpen(&unix.PerfEventAttr{Type: unix.PERF_TYPE_TRACEPOINT, Config: number, Sample: 1,
			Wakeup: 1}, -1, cpu, -1, unix.PERF_FLAG_FD_CLOEXEC)
		switch {
		case errors.Is(err, unix.ENODEV): // it is offline
			continue
		case errors.Is(err, unix.EINVAL) && len(e.rings) > 0: // there are no more
			return nil
		case err != nil:
			return fmt.Errorf("perf_event_open of %s: %w", name, err)
		}
		e.add(fd)
		if _, err := sys.Ioctl(fd, unix.PERF_EVENT_IOC_SET_FILTER, []byte(filter+"\x00")); err != nil {
			return fmt.Errorf("filter %s: %w", name, err)
		}
		// A ring that cannot be written never fills up: nobody needs to read it.
		ring, err := unix.Mmap(fd, 0, 2*os.Getpagesize(), unix.PROT_READ, unix.MAP_SHARED)
		if err != nil {
			return fmt.Errorf("map the ring of %s: %w", name, err)
		}
		e.rings = append(e.rings, ring)
	}
	return nil
}

// tracepoint finds the number of one, in a mount of tracefs that nobody else sees.
func tracepoint(name string) (uint64, error) {
	fs, err := unix.Fsopen("tracefs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Close(fs) }()
	if err := unix.FsconfigCreate(fs); err != nil {
		return 0, err
	}
	root, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_RDONLY)
	if err != nil {
		return 0, err
	}
	defer func() { _ = unix.Close(root) }()
	text := make([]byte, 32)
	n, err := sys.ReadFileAt(root, []byte("events/"+name+"/id\x00"), text)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(strings.TrimSpace(string(text[:n])), 10, 64)
}

// hearEnds subscribes to the closing of UDP sockets.
func (e *events) hearEnds() (err error) {
	if e.ended, err = sockdiag.WatchClosedUDP(); err != nil {
		return fmt.Errorf("watch for closed sockets: %w", err)
	}
	e.add(e.ended)
	return nil
}

// wait reports whether there was an event since the last call, or within some time, which may be never.
// When ctx has ended it waits no more.
func (e *events) wait(ctx context.Context, d time.Duration) bool {
	if e == nil {
		_ = retry.Pause(ctx, d) // the caller looks at ctx
		return false
	}
	told := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(told)
		_, _ = unix.Write(int(e.fds[0].Fd), []byte{1, 0, 0, 0, 0, 0, 0, 1}) // it has room
	})
	timeout := int(d.Milliseconds())
	if d == never {
		timeout = -1
	}
	// Not by the runtime's poller: a ring says only once that it is ready, and epoll(7) asks twice.
	n, err := unix.Poll(e.fds, timeout)
	if !stop() {
		<-told
	}
	for i := 0; e.ended >= 0 && i < 1024; i++ { // more than fit into its buffer
		if _, err := unix.Read(e.ended, make([]byte, 1)); errors.Is(err, unix.EAGAIN) {
			break
		}
	}
	return n > 0 || err != nil
}

func (e *events) close() {
	if e == nil {
		return
	}
	for _, ring := range e.rings {
		_ = unix.Munmap(ring) // it is mapped
	}
	for _, p := range e.fds {
		_ = unix.Close(int(p.Fd))
	}
}
