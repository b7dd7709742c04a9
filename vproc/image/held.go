package image

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Held describes the files that a Restorer has found or reserved. With them, the next daemon can start over although
// their names have changed. It is stored as JSON; the descriptors are in the order of its fields.
type Held struct {
	Inodes    []uint32
	Locks     int   // the number of files with reservations
	Queues    []int // indexes in Files
	Directory bool
}

// Count returns the number of descriptors.
func (h Held) Count() int {
	if h.Directory {
		return len(h.Inodes) + h.Locks + len(h.Queues) + 1
	}
	return len(h.Inodes) + h.Locks + len(h.Queues)
}

// Repeater is the Move of a restore that an earlier daemon has begun.
type Repeater interface {
	Move
	// Held returns the result of Restorer.Hold. The descriptors must outlast the Restorer.
	Held() (Held, []int)
}

// Hold returns the files that a Repeater needs. They are valid until Close.
func (r *Restorer) Hold() (h Held, fds []int) {
	for i, in := range r.Inodes {
		n, fd := uint32(i+1), r.found[i]
		if fd < 0 || r.carried[n] || in.Described || in.Object != "" { // these are not found by name
			continue
		}
		if in.Networked && in.regular() && !r.hasWriteLease(n) { // O_PATH does not keep a removed file on its server
			if open, err := r.openAgain(fd, unix.O_RDONLY|unix.O_NONBLOCK); err == nil {
				fd = open
			}
		}
		h.Inodes, fds = append(h.Inodes, n), append(fds, fd)
	}
	h.Locks, fds = len(r.locks), append(fds, r.locks...)
	r.queues = map[*File]int{}
	for i, f := range r.Files {
		if f.Kind != kindQueue {
			continue
		}
		if fd, err := reopenQueue(r, f); err == nil { // which succeeds only once; Build reports an error
			r.queues[f], h.Queues, fds = fd, append(h.Queues, i), append(fds, fd)
		}
	}
	if h.Directory = r.RemovedDirectory == 0 && (r.directory >= 0 || r.holdDirectory()); h.Directory {
		fds = append(fds, r.directory)
	}
	return h, fds
}

// holdDirectory sets r.directory if the process's user may enter its working directory by name.
func (r *Restorer) holdDirectory() bool {
	c := r.Credentials
	user := sys.Credentials{UID: uint32(c.Users[3]), GID: uint32(c.Groups[3]), Groups: c.supplementary()}
	return !strings.HasPrefix(string(r.Directory), "/proc/") && sys.As(user, func() error {
		fd, err := r.look(slices.Concat(r.Directory, []byte("/.")))
		if err == nil {
			r.directory = fd
		}
		return err
	}) == nil
}

// inherit takes the files of a Repeater.
func (r *Restorer) inherit() {
	earlier, is := r.move.(Repeater)
	if r.repeats = is; !is {
		return
	}
	h, fds := earlier.Held()
	r.inherited = map[uint32]int{}
	for i, n := range h.Inodes {
		r.inherited[n] = fds[i]
	}
	r.queues = map[*File]int{}
	for i, n := range h.Queues {
		r.queues[r.Files[n]] = fds[len(h.Inodes)+h.Locks+i]
	}
	if r.locks = fds[len(h.Inodes):][:h.Locks]; h.Directory {
		r.directory = fds[len(fds)-1]
	}
}

// Save calls store with the contents of c, which does not change meanwhile.
func (c *Commons) Save(store func(keys []CommonKey, fds []int) error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	keys, fds := slices.Collect(maps.Keys(c.files)), []int{}
	for _, key := range keys {
		fds = append(fds, c.files[key])
	}
	return store(keys, fds)
}

// Load adds duplicates of the descriptors that Save has stored.
func (c *Commons) Load(keys []CommonKey, fds []int) (err error) {
	if len(keys) != len(fds) {
		return unix.EMFILE
	}
	for i, key := range keys {
		err = cmp.Or(err, c.put(key, fds[i]))
	}
	return err
}
