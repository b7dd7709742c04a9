package dsm

import (
	"encoding/binary"
	"errors"
	"math"

	"ssi/internal/wire"
	"ssi/ipc/coherence"
)

// Kinds of messages beside those of package coherence.
const (
	// acknowledgement only says what was received.
	acknowledgement coherence.Kind = 0
	// refused answers Join with an errno.
	refused coherence.Kind = 64
	// noted comes before that or Joined if the processes at home have to be registered first. It has the size.
	noted coherence.Kind = 65

	// From a member. Join and all of these except acknowledge have the token of the visit; see resync.go.
	acknowledge coherence.Kind = 24 // asks for an acknowledgement
	resuming    coherence.Kind = 25
	returned    coherence.Kind = 26
	notVisiting coherence.Kind = 27 // answers stillVisiting
	// From the home, with the token.
	stillVisiting coherence.Kind = 66
	unknownVisit  coherence.Kind = 67 // answers resuming or returned
)

// resumable is the access in Joined if the home has recorded the token.
const resumable = coherence.Read

const (
	lengthSize = 4
	maxFrame   = 8 + 1 + 1 + 8 + 1 + MaxName + pageSize
)

var errMalformed = errors.New("malformed shared memory message")

// frame is a message on a link. It follows four bytes of length: got, kind, access, N, the length of the name, the
// name, data.
type frame struct {
	got  uint64 // bytes that its sender has received by the other direction
	name string // of the object, whose home is who receives a member's kind of message, and sends the others
	coherence.Message
}

func (f *frame) append(b []byte) []byte {
	start := len(b)
	b = binary.BigEndian.AppendUint64(append(b, make([]byte, lengthSize)...), f.got)
	b = binary.BigEndian.AppendUint64(append(b, byte(f.Kind), byte(f.Access)), f.N)
	b = append(append(append(b, byte(len(f.name))), f.name...), f.Data...)
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start-lengthSize))
	return b
}

// decodeFrame reads what follows the length. The data stays within b.
func decodeFrame(b []byte) (f frame, err error) {
	r := wire.Reader{B: b}
	f.got, f.Kind, f.Access, f.N = r.Uint(8), coherence.Kind(r.Uint(1)), coherence.Access(r.Uint(1)), r.Uint(8)
	f.name = string(r.Take(int(r.Uint(1))))
	f.Data = r.B
	most := uint64(math.MaxInt64)
	switch f.Kind {
	case coherence.Want, coherence.Yield, coherence.Return, coherence.Lose, coherence.Grant, coherence.Recall:
		most /= pageSize
	}
	if r.Bad || len(f.Data) > pageSize || f.Access > coherence.Write || f.N > most {
		return f, errMalformed
	}
	return f, nil
}

// greeting begins a connection: the header of who opens it, and the answer.
type greeting struct {
	Session uint64
	Got     uint64 // in the answer: from where to go on
}

const greetingSize = 16
