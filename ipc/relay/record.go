package relay

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

// storedRecords is the name of the Records in PID 1's descriptor store.
const storedRecords = "relay records"

// Record keeps a note and descriptors that belong to no link, such as a listener, for the next daemon. On a node whose
// links are not resumable it keeps nothing. It is not safe for concurrent use.
type Record struct {
	relay    *Relay
	kind     string
	stored   *keeper.Record // nil if it keeps nothing
	hasFiles bool           // it counts in Relay.recordsWithFiles
}

// envelope is the data of a stored Record.
type envelope[T any] struct {
	Kind string
	Note T
}

// NewRecord returns an empty Record.
func (r *Relay) NewRecord(kind string) *Record {
	rec := &Record{relay: r, kind: kind}
	if r.records != nil && r.storesLinks() {
		rec.stored = r.records.NewRecord()
	}
	return rec
}

// HandleRecords makes Recover call restore for each Record of a kind, after it has restored the links and before they
// run. restore owns the Record and the descriptors.
func HandleRecords[T any](r *Relay, kind string, restore func(rec *Record, note T, fds []int)) {
	r.recordKinds[kind] = func(rec *Record, text []byte, fds []int) error {
		var note T
		err := json.Unmarshal(text, &note)
		if err == nil {
			restore(rec, note, fds)
		}
		return err
	}
}

// Persistent reports whether a Record, which may be nil, keeps its contents.
func (rec *Record) Persistent() bool { return rec != nil && rec.stored != nil }

// Store atomically replaces the contents with a note, encoded as JSON, and duplicates of fds.
func (rec *Record) Store(note any, fds ...int) error {
	if rec.stored == nil {
		return nil
	}
	text, err := json.Marshal(envelope[any]{rec.kind, note})
	if rec.count(len(fds) > 0); err == nil {
		err = rec.stored.Store(text, fds...)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", unix.ENOBUFS, err)
	}
	return nil
}

// capture is keeper.Record.Capture.
func (rec *Record) capture(call sys.Call, note any, fds ...int) (int, error) {
	if rec.stored == nil {
		return makeCall(call)
	}
	text, err := json.Marshal(envelope[any]{rec.kind, note})
	if err != nil {
		return -1, err
	}
	rec.count(true)
	for {
		// A helper is killed after some seconds, but an open has to wait for as long as CFS does.
		if fd, err := rec.stored.Capture(call, text, fds...); !errors.Is(err, sys.ErrDeputyLost) {
			return fd, err
		}
	}
}

// makeCall makes a system call that returns a descriptor.
func makeCall(call sys.Call) (int, error) {
	if err := sys.Make(&call); err != nil {
		return -1, err
	} else if e := call.Errno(); e != 0 {
		return -1, e
	}
	return int(call.Ret), nil
}

// Drop empties a Record, which may be nil.
func (rec *Record) Drop() {
	if rec != nil {
		rec.stored.Drop()
		rec.count(false)
	}
}

func (rec *Record) count(hasFiles bool) {
	if hasFiles && !rec.hasFiles {
		rec.relay.recordsWithFiles.Add(1)
	} else if !hasFiles && rec.hasFiles {
		rec.relay.recordsWithFiles.Add(-1)
	}
	rec.hasFiles = hasFiles
}

// recoverRecords passes the Records of the previous daemon to their handlers.
func (r *Relay) recoverRecords() (err error) {
	var restores []func() error
	r.records, err = r.host.Keep.Records(storedRecords, func(stored *keeper.Record, data []byte, files []*os.File) {
		restores = append(restores, func() error { return r.restoreRecord(stored, data, files) })
	})
	for _, restore := range restores { // only now would a change survive another crash
		err = errors.Join(err, restore())
	}
	return err
}

// restoreRecord closes files.
func (r *Relay) restoreRecord(stored *keeper.Record, data []byte, files []*os.File) error {
	var e envelope[json.RawMessage]
	err := json.Unmarshal(data, &e)
	fds := make([]int, len(files))
	for i, f := range files {
		err = errors.Join(err, sys.Control(f, func(fd int) (err error) {
			fds[i], err = dup(fd)
			return err
		}), f.Close())
	}
	rec := &Record{relay: r, kind: e.Kind, stored: stored}
	rec.count(len(fds) > 0)
	if restore := r.recordKinds[e.Kind]; restore == nil {
		err = errors.Join(err, fmt.Errorf("a stored record has the unknown kind %q", e.Kind))
	} else if err == nil {
		err = restore(rec, e.Note, fds)
	}
	if err != nil {
		rec.Drop()
		usock.CloseAll(fds)
	}
	return err
}

func dup(fd int) (int, error) { return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0) }
