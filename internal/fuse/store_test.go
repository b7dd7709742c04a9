package fuse

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// store is a file system with one file, whose content is memory that outlives the server: that of a file of tmpfs.
// Statfs tells what it counted.
type store struct {
	conn *Conn
	mem  []byte // the first page has the size

	mu       sync.Mutex
	seen     sync.Cond
	counted  unix.Statfs_t // Blocks: lookups; Files: the longest write; Ffree: most reads at once
	reads    uint64        // at once, now
	together uint64        // reads are answered when so many came at once
	half     bool          // of a write beyond the middle only half is done, and nothing answered
	ready    bool          // there is something to read, for poll(2)
}

const (
	storeFile = 2 // "file", and "new", which is looked up each time
	storeSize = 16 << 20
	storePage = 4096
)

// storage maps the memory of a store.
func storage(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := f.Truncate(storePage + storeSize); err != nil {
		return nil, err
	}
	return unix.Mmap(int(f.Fd()), 0, storePage+storeSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
}

func serveStore(conn *Conn, path string, options string) error {
	mem, err := storage(path)
	if err != nil {
		return err
	}
	s := &store{conn: conn, mem: mem, half: strings.Contains(options, "half")}
	s.seen.L = &s.mu
	_, _ = fmt.Sscanf(options, "together=%d", &s.together)
	conn.Forgotten = func(node, _ uint64) { fmt.Println("forgotten", node) }
	if options == "inline" {
		return conn.ServeInline(context.Background(), s.handle, func() {})
	}
	return conn.Serve(2, 4, s.handle)
}

func (s *store) attr(node uint64) *Attr {
	if node == 1 {
		return &Attr{Mode: unix.S_IFDIR | 0o755, Nlink: 2}
	}
	return &Attr{Mode: unix.S_IFREG | 0o644, Nlink: 1, Size: binary.NativeEndian.Uint64(s.mem)}
}

func (s *store) handle(r *Request) {
	size := func(n uint64) { binary.NativeEndian.PutUint64(s.mem, n) }
	content := s.mem[storePage:]
	in := r.IO()
	switch r.Op {
	case Lookup:
		s.count(&s.counted.Blocks, 1)
		e := &Entry{Node: storeFile, EntryTTL: time.Hour, AttrTTL: time.Hour, Attr: *s.attr(storeFile)}
		switch r.Name {
		case "file":
		case "new":
			e.EntryTTL = 0
		default:
			r.Error(unix.ENOENT)
			return
		}
		r.Entry(e)
	case Getattr:
		r.Attr(s.attr(r.Node), time.Hour)
	case Setattr:
		if in := r.SetattrIn(); in.Set&SetSize != 0 {
			size(in.Size)
		}
		r.Attr(s.attr(r.Node), time.Hour)
	case Open:
		r.Opened(Opened{How: OpenKeepCache})
	case Read:
		if s.together > 0 {
			go s.readTogether(r)
			return
		}
		r.Content(content[:s.attr(storeFile).Size])
	case Write:
		s.most(&s.counted.Files, uint64(len(r.Input)))
		if s.half && in.Offset >= storeSize/2 {
			copy(content[in.Offset:], r.Input[:len(r.Input)/2])
			fmt.Println("half")
			return
		}
		copy(content[in.Offset:], r.Input)
		size(max(s.attr(storeFile).Size, in.Offset+uint64(len(r.Input))))
		r.Count(uint64(len(r.Input)))
	case Retrieved:
		fmt.Printf("retrieved %d %q\n", r.Unique, r.Input)
		r.Error(0)
	case Poll:
		s.poll(r)
	case Statfs:
		s.mu.Lock()
		defer s.mu.Unlock()
		r.Statfs(&s.counted)
	case Release, Flush:
		r.Error(0)
	default:
		r.Error(unix.ENOSYS)
	}
}

// through answers for a file of 6 bytes that is read and written elsewhere.
func through(r *Request, backing int32) {
	a := &Attr{Mode: unix.S_IFREG | 0o644, Nlink: 1, Size: 6}
	switch r.Op {
	case Lookup:
		r.Entry(&Entry{Node: storeFile, EntryTTL: time.Hour, AttrTTL: time.Hour, Attr: *a})
	case Getattr:
		if r.Node == 1 {
			a.Mode = unix.S_IFDIR | 0o755
		}
		r.Attr(a, time.Hour)
	case Open:
		r.Opened(Opened{How: OpenPassthrough, Backing: backing})
	case Read, Write:
		r.Error(unix.EIO)
	default:
		r.Error(0)
	}
}

func (s *store) count(n *uint64, more uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*n += more
}

func (s *store) most(n *uint64, v uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*n = max(*n, v)
}

func (s *store) readTogether(r *Request) {
	s.mu.Lock()
	s.reads++
	s.counted.Ffree = max(s.counted.Ffree, s.reads)
	s.seen.Broadcast()
	for s.counted.Ffree < s.together {
		s.seen.Wait()
	}
	s.reads--
	s.mu.Unlock()
	r.Content(s.mem[storePage:][:s.attr(storeFile).Size])
}

// poll has something to read from the second time on that somebody waits.
func (s *store) poll(r *Request) {
	in := r.PollIn()
	if in.Wait && !s.ready {
		s.ready = true
		r.Events(0)
		fmt.Println("poll", in.Key)
		return
	}
	if s.ready {
		r.Events(unix.POLLIN)
		return
	}
	r.Events(0)
}
