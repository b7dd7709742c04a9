package remote

import (
	"io"
	"os"
	"sync"

	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// Kept is a record and some files on a shelf, which the next life of the role finds. Its zero value is none. Its
// methods are safe for concurrent use.
type Kept struct {
	mu  sync.Mutex
	box *keeper.Box
}

// Put keeps them in the place of what it had. A role that is killed meanwhile may leave both.
func (k *Kept) Put(shelf *keeper.Shelf, record []byte, files ...*os.File) error {
	f, err := sys.MemoryFile("record of a device", 0, record)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	box, err := shelf.Put(append([]*os.File{f}, files...)...)
	if err == nil {
		k.swap(box)
	}
	return err
}

// Drop gives them up.
func (k *Kept) Drop() { k.swap(nil) }

func (k *Kept) swap(box *keeper.Box) {
	k.mu.Lock()
	box, k.box = k.box, box
	k.mu.Unlock()
	if box != nil {
		box.Drop()
	}
}

// Unpack takes a set apart that Put has made.
func Unpack(set []*os.File) (record []byte, files []*os.File) {
	record, _ = io.ReadAll(io.NewSectionReader(set[0], 0, MaxDisk)) // what is not whole is not understood
	_ = set[0].Close()
	return record, set[1:]
}

// CloseAll closes files that nothing waits in.
func CloseAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}
