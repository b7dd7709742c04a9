package dlm

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/interrupt"
	"ssi/internal/kmod"
)

const (
	keptEvents = "dlm-events"
	maxEvent   = 4096 // bytes; those of lockspaces are far shorter
)

// awaitModule waits until the kernel has a lock manager.
func awaitModule(ctx context.Context) error {
	events, err := kmod.Listen()
	if err != nil {
		return err
	}
	defer func() { _ = events.Close() }()
	for {
		if _, err := os.Stat(plockDevice); err == nil {
			return nil
		}
		if _, err := events.Next(ctx); err != nil {
			return err
		}
	}
}

// openEvents is a socket that misses nothing between two daemons: only an event tells that a lockspace is to end.
func (m *Manager) openEvents() (*os.File, error) {
	if f, err := m.Keep.Take(keptEvents); !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}
	events, err := kmod.Listen()
	if err != nil {
		return nil, err
	}
	if err := m.Keep.Put(keptEvents, events.File()); err != nil {
		_ = events.Close()
		return nil, err
	}
	return events.File(), nil
}

// hear waits for an event.
func (m *Manager) hear(ctx context.Context, events *os.File) error {
	defer interrupt.By(ctx, events.SetReadDeadline)()
	raw, err := events.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	if err := raw.Read(func(fd uintptr) bool {
		failed = m.takeEvent(int(fd))
		return !errors.Is(failed, unix.EAGAIN)
	}); err != nil {
		return err
	}
	return failed
}

// takeEvent takes an event from the socket after it is noted, and before anything is done about it.
func (m *Manager) takeEvent(fd int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := make([]byte, maxEvent)
	n, from, err := unix.Recvfrom(fd, b, unix.MSG_PEEK|unix.MSG_DONTWAIT)
	if err != nil {
		return err
	}
	e, _ := kmod.ParseEvent(b[:n]) // what is none has no path
	name, ours := strings.CutPrefix(e.Path, eventPrefix)
	at := map[string]phase{"online": joining, "offline": leaving}[e.Action]
	if sender, ok := from.(*unix.SockaddrNetlink); ok && sender.Pid == 0 && ours && at != absent { // 0: the kernel
		if err := m.noteLocked(func(n *notes) error { n.Spaces[name] = at; return nil }); err != nil {
			return err
		}
	}
	_, _, err = unix.Recvfrom(fd, b, unix.MSG_DONTWAIT)
	return err
}
