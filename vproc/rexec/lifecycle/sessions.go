package lifecycle

import (
	"encoding/binary"
	"iter"
	"maps"
	"slices"
)

// Token identifies a command. Its caller chooses it at random.
type Token = [16]byte

const (
	// historySize is the number of spent tokens that Sessions remembers.
	historySize = 1 << 14
	// recordSize is the size of a token and its sequence number in the history file. No record crosses a page.
	recordSize = 32
)

// Record is a write to the history file.
type Record struct {
	Offset int64
	Data   []byte
}

// Admission is the decision on a request to start a command.
type Admission int

const (
	// Start means that the command is now registered and must be started.
	Start Admission = iota
	// Repeat means that the token has been used. The request resumes that command, if it still exists.
	Repeat
	// Ignore means that the request must be dropped, as if the network had lost it.
	Ignore
)

// Sessions maps tokens to commands, and lets each token start one command. A caller repeats a request until it is
// answered, and TCP can deliver an earlier copy minutes later.
type Sessions[C comparable] struct {
	active  map[Token]C
	spent   map[Token]bool
	history []Token // a ring of the keys of spent
	count   uint64  // the number of tokens that were ever spent
}

// NewSessions returns a table without commands. file is the content of the history file, and may be empty.
func NewSessions[C comparable](file []byte) *Sessions[C] {
	s := &Sessions[C]{active: map[Token]C{}, spent: map[Token]bool{}}
	for record := range slices.Chunk(file, recordSize) {
		if len(record) < recordSize {
			break
		}
		if number := binary.BigEndian.Uint64(record); number != 0 {
			s.remember(number, Token(record[8:]))
		}
	}
	return s
}

// remember stores a token with its sequence number, which starts at 1, and returns its index in the ring.
func (s *Sessions[C]) remember(number uint64, t Token) int {
	i := int((number - 1) % historySize)
	for len(s.history) <= i {
		s.history = append(s.history, Token{})
	}
	delete(s.spent, s.history[i])
	s.history[i], s.spent[t], s.count = t, true, max(s.count, number)
	return i
}

// Admit decides on a request for c. disconnected means that its connection has ended. The caller then either repeats
// the request or has been told that the command is lost.
func (s *Sessions[C]) Admit(t Token, c C, disconnected bool) Admission {
	switch _, active := s.active[t]; {
	case active || s.spent[t]:
		return Repeat
	case disconnected:
		return Ignore
	}
	s.active[t] = c
	return Start
}

// Restore registers a command of the previous daemon.
func (s *Sessions[C]) Restore(t Token, c C) { s.active[t] = c }

// Spend prevents further starts with a token. Unless the token was already spent, it returns a record. That must be
// written before the command has an effect that the next daemon could not otherwise discover.
func (s *Sessions[C]) Spend(t Token) (_ Record, changed bool) {
	if s.spent[t] {
		return Record{}, false
	}
	i, data := s.remember(s.count+1, t), make([]byte, recordSize)
	binary.BigEndian.PutUint64(data, s.count)
	copy(data[8:], t[:])
	return Record{int64(i) * recordSize, data}, true
}

// Remove unregisters c, and reports whether it was registered under t.
func (s *Sessions[C]) Remove(t Token, c C) bool {
	if s.active[t] != c {
		return false
	}
	delete(s.active, t)
	return true
}

// Lookup returns the command of a token, or the zero value.
func (s *Sessions[C]) Lookup(t Token) C { return s.active[t] }

// All returns the commands in no particular order.
func (s *Sessions[C]) All() iter.Seq[C] { return maps.Values(s.active) }

// Len returns the number of commands.
func (s *Sessions[C]) Len() int { return len(s.active) }
