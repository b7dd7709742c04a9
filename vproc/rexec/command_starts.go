package rexec

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"time"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

// startLifetime is how long a request from the previous rexecd waits for its caller, which may be cut off.
const startLifetime = time.Hour

// errNotStarted describes a journal whose command was never told to execute its program.
var errNotStarted = errors.New("the command has not started")

// storedStart is a request that was acknowledged but has had no effect yet. Its caller does not repeat it, so the next
// rexecd needs a copy.
type storedStart struct {
	from id.Node
	req  *protocol.Request
	box  *keeper.Box // has one memory file, with the node (2 bytes) and the request
}

// storeStart stores the request of a newly registered command. If that fails, a crash ends the command with an error.
func (c *command) storeStart() {
	r := c.runner
	r.mu.Lock()
	req := *c.req
	r.mu.Unlock()
	if c.startBox = r.takeStart(req.Session.Token); c.startBox != nil || r.store == nil {
		return
	}
	b, err := req.Append(nil)
	if err != nil {
		return
	}
	f, err := sys.MemoryFile("ssi-request", 0, append(binary.BigEndian.AppendUint16(nil, uint16(c.from)), b...))
	if err == nil {
		c.startBox, _ = r.store.Put(f)
		_ = f.Close()
	}
}

// dropStart must be called before the request has any effect that its journal does not record.
func (c *command) dropStart() {
	c.runner.mu.Lock()
	c.runner.sessions.spend(c.req.Session.Token)
	c.runner.mu.Unlock()
	if c.startBox != nil {
		c.startBox.Drop()
		c.startBox = nil
	}
}

// recoverStart keeps a request of the previous rexecd.
func (r *commandRunner) recoverStart(f *os.File) (err error) {
	var s storedStart
	in := io.NewSectionReader(f, 0, 2*protocol.MaxRequest)
	if err = binary.Read(in, binary.BigEndian, &s.from); err == nil {
		s.req, _, err = protocol.ReadOpening(in)
	}
	if err == nil {
		s.box, err = r.store.Put(f)
	}
	if err != nil {
		return err
	}
	token := s.req.Session.Token
	r.mu.Lock()
	defer r.mu.Unlock()
	r.starts[token] = s
	time.AfterFunc(startLifetime, func() { r.forgetStart(token) })
	return nil
}

// findStart returns the request that a reconnecting caller is waiting for, or nil if there is none.
func (r *commandRunner) findStart(from id.Node, again *protocol.ResumeRequest) *protocol.Request {
	r.mu.Lock()
	defer r.mu.Unlock()
	s, found := r.starts[again.Session.Token]
	if !found || s.from != from || s.req.Spec.UID != again.UID || again.Received != 0 {
		return nil
	}
	req := *s.req
	req.Session = again.Session
	return &req
}

// takeStart removes a request of the previous rexecd from the table, and returns its box or nil.
func (r *commandRunner) takeStart(token [protocol.TokenSize]byte) *keeper.Box {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer delete(r.starts, token)
	return r.starts[token].box
}

func (r *commandRunner) forgetStart(token [protocol.TokenSize]byte) {
	if box := r.takeStart(token); box != nil {
		box.Drop()
	}
}

// forgetStarts discards all requests of the previous rexecd.
func (r *commandRunner) forgetStarts() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for token, s := range r.starts {
		r.sessions.spend(token)
		s.box.Drop()
	}
	clear(r.starts)
}
