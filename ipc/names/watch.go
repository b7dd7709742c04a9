package names

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"iter"
	"os"

	"golang.org/x/sys/unix"
)

// appearing has the inotify(7) events of a new name, and vanishing those of a removed one.
const appearing, vanishing = unix.IN_CREATE | unix.IN_MOVED_TO, unix.IN_DELETE | unix.IN_MOVED_FROM

// watcher follows the names in a Source.Dir.
type watcher struct {
	dir    string
	events *os.File
}

func newWatcher(dir string) (*watcher, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("inotify_init1", err)
	}
	if _, err := unix.InotifyAddWatch(fd, dir, appearing|vanishing); err != nil {
		return nil, errors.Join(os.NewSyscallError("inotify_add_watch", err), unix.Close(fd))
	}
	return &watcher{dir, os.NewFile(uintptr(fd), "inotify")}, nil
}

// list returns the names in the directory. It stops when there are more than maxNames.
func (w *watcher) list() ([]string, error) {
	dir, err := os.Open(w.dir)
	if err != nil {
		return nil, err
	}
	defer func() { _ = dir.Close() }()
	names, err := dir.Readdirnames(maxNames + 1)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return names, err
}

// run reports the changes to t until ctx ends.
func (w *watcher) run(ctx context.Context, t *Table) {
	defer context.AfterFunc(ctx, func() { _ = w.events.Close() })()
	for mask, name := range Events(w.events) {
		t.notice(mask, name)
	}
}

// Events yields the mask and the name of each event of an inotify(7) instance, until that is closed.
func Events(inotify *os.File) iter.Seq2[uint32, string] {
	const offMask, offLength = 4, 12 // in struct inotify_event
	return func(yield func(uint32, string) bool) {
		for b := make([]byte, 4096); ; {
			n, err := inotify.Read(b)
			if err != nil {
				return
			}
			for events := b[:n]; len(events) >= unix.SizeofInotifyEvent; {
				end := unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(events[offLength:]))
				name := string(bytes.TrimRight(events[unix.SizeofInotifyEvent:end], "\x00"))
				if !yield(binary.NativeEndian.Uint32(events[offMask:]), name) {
					return
				}
				events = events[end:]
			}
		}
	}
}

// notice takes an event of the directory.
func (t *Table) notice(mask uint32, name string) {
	t.withRecord(func(r *record) {
		switch {
		case mask&unix.IN_Q_OVERFLOW != 0:
			r.lapse()
			poke(t.urgent)
		case mask&vanishing != 0:
			r.check(name)
			poke(t.changed)
		case mask&appearing != 0 && r.appeared(name):
			poke(t.urgent)
		}
	})
}

// exists reports whether this node must stay a candidate for a name.
func (t *Table) exists(name string) bool {
	if t.source.Dir == "" {
		_, ok := t.source.Local(name)
		return ok
	}
	_, err := os.Lstat(t.source.Dir + "/" + name)
	return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENAMETOOLONG)
}
