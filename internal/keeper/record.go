package keeper

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Record keeps data and any number of files on a Shelf. It is not safe for concurrent use.
type Record struct {
	shelf *Shelf
	// box has the data and the files in its message if they fit. Otherwise the message has no data, but a memory file
	// with the data, and a socket whose queue has the files if there are any.
	box *Box
}

// NewRecord returns an empty Record. If s is nil, Store fails with errors.ErrUnsupported.
func (s *Shelf) NewRecord() *Record { return &Record{shelf: s} }

// Store atomically replaces the contents with data and duplicates of fds. After an error, the record is empty.
func (r *Record) Store(data []byte, fds ...int) (err error) {
	if len(data) > 0 && len(data) <= maxData && len(fds) <= MaxSet {
		err = r.put(data, fds)
	} else {
		var set []*os.File
		if set, err = pack(data, fds); err == nil {
			err = r.putMessage(message{files: set})
		}
		CloseAll(set)
	}
	if err != nil {
		r.Drop()
		return fmt.Errorf("store a record: %w", err)
	}
	return nil
}

// put replaces the message in the record's box.
func (r *Record) put(data []byte, fds []int) (err error) {
	switch {
	case r.shelf == nil:
		return errors.ErrUnsupported
	case r.box != nil:
		return r.box.replace(data, fds)
	}
	r.box, err = r.shelf.put(data, fds)
	return err
}

// putMessage is like put for files, which stay the caller's.
func (r *Record) putMessage(m message) error {
	fds, err := descriptors(m.files)
	if err != nil {
		return err
	}
	defer runtime.KeepAlive(m.files)
	return r.put(m.data, fds)
}

// pack returns the files of a Record's box. The caller must close them, even after an error.
func pack(data []byte, fds []int) ([]*os.File, error) {
	memory, err := sys.MemoryFile("ssi-record", 0, data)
	if err != nil || len(fds) == 0 {
		return []*os.File{memory}, err
	}
	ends, err := queue()
	if err != nil {
		return []*os.File{memory}, err
	}
	err = sendRights(ends[1], fds...)
	return []*os.File{memory, os.NewFile(uintptr(ends[0]), "record")}, errors.Join(err, unix.Close(ends[1]))
}

// unpack returns the contents of a Record, given the message in its box. It takes the files of m.
func unpack(m message) (contents message, err error) {
	if len(m.data) > 0 {
		return m, nil
	}
	defer CloseAll(m.files)
	contents.data, err = io.ReadAll(io.NewSectionReader(m.files[0], 0, math.MaxInt64))
	if len(m.files) > 1 {
		awaitCapture(m.files[1])
		contents.files = peekFiles(m.files[1])
	}
	return contents, err
}

// Drop empties the record. r may be nil.
func (r *Record) Drop() {
	if r != nil && r.box != nil {
		r.box.Drop()
		r.box = nil
	}
}

// Records returns a new Shelf for records, which PID 1 keeps under a name. It moves the previous daemon's records to
// that Shelf, and calls take for each with its contents. take owns the files.
func (c *Client) Records(name string, take func(r *Record, data []byte, files []*os.File)) (*Shelf, error) {
	s, err := NewShelf()
	if err != nil {
		return nil, err
	}
	var failed error
	err = c.eachMessage(name, func(m message) {
		r := s.NewRecord()
		notKept := r.putMessage(m)
		m, err := unpack(m)
		failed = errors.Join(failed, err, notKept)
		take(r, m.data, m.files)
	})
	if err == nil {
		err = c.PutShelf(name, s)
	}
	if err != nil {
		return nil, err
	}
	return s, failed
}
