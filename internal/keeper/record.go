package keeper

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Record keeps data and any number of files on a Shelf. It is not safe for concurrent use.
type Record struct {
	shelf *Shelf
	box   *Box // a memory file with the data, and a socket whose queue has the files, if there are any
}

// NewRecord returns an empty Record. If s is nil, Store fails with errors.ErrUnsupported.
func (s *Shelf) NewRecord() *Record { return &Record{shelf: s} }

// Store atomically replaces the contents with data and duplicates of fds. After an error, the record is empty.
func (r *Record) Store(data []byte, fds ...int) (err error) {
	set, err := pack(data, fds)
	defer CloseAll(set)
	if err != nil {
		err = fmt.Errorf("store a record: %w", err)
	} else {
		err = r.put(set)
	}
	if err != nil {
		r.Drop()
	}
	return err
}

// put replaces the files in the record's box.
func (r *Record) put(set []*os.File) (err error) {
	switch {
	case r.shelf == nil:
		return errors.ErrUnsupported
	case r.box != nil:
		return r.box.Replace(set...)
	}
	r.box, err = r.shelf.Put(set...)
	return err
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
	err = c.Replace(name, s, func(set []*os.File) {
		defer CloseAll(set)
		data, err := io.ReadAll(io.NewSectionReader(set[0], 0, math.MaxInt64))
		box, notKept := s.Put(set...)
		failed = errors.Join(failed, err, notKept)
		var files []*os.File
		if len(set) > 1 {
			awaitCapture(set[1])
			files = slices.Concat(peek(set[1])...)
		}
		take(&Record{shelf: s, box: box}, data, files)
	})
	if err != nil {
		return nil, err
	}
	return s, failed
}
