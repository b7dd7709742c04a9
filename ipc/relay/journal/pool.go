package journal

import "sync"

const (
	// maxPooled is the maximum number of files in a Pool.
	maxPooled = 16
	// maxPooledTraffic is the number of logged bytes above which a file occupies too much memory to be kept.
	maxPooledTraffic = 16 << 10
)

// Pool keeps the files of closed journals for new ones. Creating, mapping and freeing a file is a large part of the
// cost of a brief connection. The zero value is ready to use, and safe for concurrent use.
type Pool struct {
	mu   sync.Mutex // a leaf
	idle []*Journal
}

// Create is like the function Create, for a stream socket. All calls must have the same bufferSize.
func (p *Pool) Create(description []byte, bufferSize int) (j *Journal, err error) {
	if j = p.get(); j == nil {
		j, err = Create(description, bufferSize)
	} else if err = j.describe(description); err != nil {
		j.Close()
	}
	if err != nil {
		return nil, err
	}
	j.pool = p
	return j, nil
}

func (p *Pool) get() (j *Journal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.idle); n > 0 {
		j, p.idle = p.idle[n-1], p.idle[:n-1]
	}
	return j
}

// put takes the file of a Journal that is no longer stored, and reports whether it did. p may be nil.
func (p *Pool) put(j *Journal) bool {
	if p == nil || j.head.out.get().end > maxPooledTraffic {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) >= maxPooled {
		return false
	}
	*j.head = header{} // nothing else in the file is read unless the header refers to it
	p.idle = append(p.idle,
		&Journal{file: j.file, mem: j.mem, buffer: j.buffer, log: j.log, head: j.head, stage: j.stage})
	j.file, j.mem, j.buffer, j.log, j.head = nil, nil, nil, nil, nil
	return true
}
