package dlm

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/interrupt"
	"ssi/internal/sys"
)

// serveLocks answers the kernel's requests for POSIX locks until ctx ends.
func (m *Manager) serveLocks(ctx context.Context) error {
	device, err := os.OpenFile(plockDevice, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { _ = device.Close() }()
	memory, err := sys.MapKept(filepath.Join(m.RunDir, queueFile), maxRequests*slotSize)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Munmap(memory) }()
	q, r := queue(memory), records{store: m.Cluster.Registry(), writer: m.self.Node.String() + "/locks"}
	try := func(req request) (request, error) { return r.try(ctx, m.self, req) }
	reply := func(b []byte) error { _, err := device.Write(b); return err }
	w := newWaiters(q, userOf)
	for {
		_, written := m.Cluster.Revision().Get()
		if !m.insist(ctx, "POSIX locks", func() error {
			if err := r.refresh(ctx); err != nil {
				return err
			}
			return q.serve(w, try, reply)
		}) {
			return nil
		}
		if len(q.open()) == 0 {
			written = nil // nobody waits
		}
		if err := readUntil(ctx, device, q.free(), written); err != nil {
			return err
		}
	}
}

// readUntil reads once, unless ctx ends or wake is closed before.
func readUntil(ctx context.Context, f *os.File, b []byte, wake <-chan struct{}) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() {
		select {
		case <-wake:
			cancel()
		case <-ctx.Done():
		}
	})
	defer interrupt.By(ctx, f.SetReadDeadline)()
	_, err := f.Read(b)
	if errors.Is(err, os.ErrDeadlineExceeded) { // a busy registry must not keep requests out
		err = sys.Control(f, func(fd int) error { _, err := unix.Read(fd, b); return but(err, unix.EAGAIN) })
	}
	return err
}
