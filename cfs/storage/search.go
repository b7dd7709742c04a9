package storage

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"ssi/internal/api"
)

// readTimeout is how long a search waits for a device. It is shorter than targetTimeout.
const readTimeout = 5 * time.Second

// deviceSearch finds the device that has a file system. A read of a hung disk cannot be cancelled, so each runs in a
// goroutine that may outlive the search. There is at most one for each device.
type deviceSearch struct {
	read    func(device string) (uuid string, err error)
	timeout time.Duration

	mu      sync.Mutex
	pending map[string]*uuidRead // by device
}

// uuidRead is one call of deviceSearch.read.
type uuidRead struct {
	deadline time.Time
	done     chan struct{}
	uuid     string // valid once done is closed
}

func newDeviceSearch(read func(string) (string, error), timeout time.Duration) *deviceSearch {
	return &deviceSearch{read: read, timeout: timeout, pending: map[string]*uuidRead{}}
}

// start begins to read a device, unless an earlier read has not ended.
func (s *deviceSearch) start(device string) *uuidRead {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.pending[device]; r != nil {
		return r
	}
	r := &uuidRead{deadline: time.Now().Add(s.timeout), done: make(chan struct{})}
	s.pending[device] = r
	go func() {
		r.uuid, _ = s.read(device) // an unreadable device cannot be mounted either
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.pending, device)
		close(r.done)
	}()
	return r
}

// await reports whether the read has ended in time.
func (r *uuidRead) await(ctx context.Context) bool {
	ctx, cancel := context.WithDeadline(ctx, r.deadline)
	defer cancel()
	select {
	case <-r.done:
	case <-ctx.Done():
	}
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

// find returns the only one of the devices whose file system has the disk's UUID.
//
// A device that does not respond may be the disk, and the one that does a copy. It is ignored only if stamped is set,
// because checkStamp then recognises a copy.
func (s *deviceSearch) find(ctx context.Context, devices []string, disk api.SharedDisk, stamped bool) (string, error) {
	var reads []*uuidRead
	for _, device := range devices {
		reads = append(reads, s.start(device))
	}
	var found, silent []string
	for i, r := range reads {
		if !r.await(ctx) {
			silent = append(silent, devices[i])
		} else if r.uuid == disk.UUID {
			found = append(found, devices[i])
		}
	}
	identity := "the UUID " + disk.UUID
	if disk.Serial != "" {
		identity += fmt.Sprintf(" and the WWID %q", disk.Serial)
	}
	switch {
	case len(found) > 1:
		return "", fmt.Errorf("more than one device has %s: %s", identity, strings.Join(found, ", "))
	case len(found) == 1 && (stamped || len(silent) == 0):
		return found[0], nil
	case len(silent) > 0:
		return "", fmt.Errorf("no response within %v from %s, which may have %s", s.timeout,
			strings.Join(silent, ", "), identity)
	}
	return "", fmt.Errorf("disk not found: no device has %s", identity)
}
