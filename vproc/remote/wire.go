package remote

import (
	"bytes"
	"encoding/binary"
	"errors"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/wire"
	"ssi/vproc/place"
)

// The methods of the service, both with google.protobuf.BytesValue each way.
const (
	// methodCall executes a call: an encoded ask, and an answer.
	methodCall = "ssi.vproc.Remote/Call"
	// methodWait waits for the end of processes: encoded targets, and the places of
	// those in the list that have ended, unsigned varints; none after waitTime.
	methodWait = "ssi.vproc.Remote/Wait"
)

// target is one process or thread of a node. Its PID can be given out again, its
// number not before the node is started anew.
type target struct {
	PID    int32
	Thread bool // PIDFD_THREAD
	Boot   uint64
	Number uint64 // inode of its pidfds, unique since Linux 6.9
}

const targetSize = 4 + 1 + 8 + 8

// append appends the fields, little-endian.
func (t target) append(b []byte) []byte {
	b, _ = binary.Append(b, binary.LittleEndian, t) // fails for types without a fixed size
	return b
}

var errWire = errors.New("malformed message")

func decodeTarget(b []byte) (t target, err error) {
	if _, err := binary.Decode(b, binary.LittleEndian, &t); err != nil || b[4] > 1 || t.PID <= 0 {
		return target{}, errWire
	}
	return t, nil
}

// ask is a call for another node. It is encoded as its form, file or member if the form has one, and the request.
type ask struct {
	file   *target // the process of a call of kind ByFile
	member id.PID  // if not 0, a call to several processes is executed only for this one
	r      *call.Request

	moves place.Moves // not encoded: the executing node's own report
}

// The forms of an ask. Release e6d5524d rejects formMember.
const (
	formPlain = iota
	formFile
	formMember // followed by 4 bytes, little-endian
)

// wantMoves is the OutLen of a call to several processes whose Out should be an encoded place.Moves. Such calls have
// no other output, and release e6d5524d sends none. A node skips migrating processes only for a caller that sets it.
const wantMoves = 1

func (a ask) encode() []byte {
	b := make([]byte, 0, 256+len(a.r.In)+5*len(a.r.Caller.Groups))
	switch {
	case a.file != nil:
		b = a.file.append(append(b, formFile))
	case a.member != 0:
		b = binary.LittleEndian.AppendUint32(append(b, formMember), uint32(a.member))
	default:
		b = append(b, formPlain)
	}
	return a.r.Append(b)
}

func decodeAsk(b []byte) (a ask, err error) {
	if len(b) == 0 {
		return ask{}, errWire
	}
	form, b := b[0], b[1:]
	switch {
	case form == formFile:
		t, err := decodeTarget(b)
		if err != nil {
			return ask{}, err
		}
		a.file, b = &t, b[targetSize:]
	case form == formMember && len(b) >= 4:
		a.member, b = id.PID(binary.LittleEndian.Uint32(b)), b[4:]
	case form != formPlain:
		return ask{}, errWire
	}
	if a.r, err = call.DecodeRequest(b); err != nil {
		return ask{}, errWire
	}
	kind := a.r.Target().Kind
	toMany := kind == call.OfGroup || kind == call.OfUser || kind == call.Everyone
	if (form == formFile) != (kind == call.ByFile) || form == formMember && (a.member <= 0 || !toMany) {
		return ask{}, errWire
	}
	return a, nil
}

// An answer is an encoded call.Reply; or it says that the process lives on another
// node, and nothing was done: the number of that node (signed varint), where a reply
// has its result, and where that has its error number (unsigned varint) one that is
// none and counts versions of this form. To a node that does not know it, it is no
// answer.
const moved1 = 4096

func encodeMoved(n id.Node) []byte {
	return binary.AppendUvarint(binary.AppendVarint(nil, int64(n)), moved1)
}

// decodeAnswer reads an answer; to is 0 in a reply.
func decodeAnswer(b []byte) (reply call.Reply, to id.Node, err error) {
	reply, err = call.DecodeReply(b)
	if err == nil {
		return reply, 0, nil
	}
	n, _ := binary.Varint(b)
	to = id.Node(n)
	if int64(to) != n || !to.Valid() || !bytes.Equal(b, encodeMoved(to)) {
		return call.Reply{}, 0, errWire
	}
	return call.Reply{}, to, nil
}

// maxTargets is how many processes one Wait waits for.
const maxTargets = maxFiles

func encodeTargets(ts []target) []byte {
	b := make([]byte, 0, len(ts)*targetSize)
	for _, t := range ts {
		b = t.append(b)
	}
	return b
}

func decodeTargets(b []byte) ([]target, error) {
	if len(b)%targetSize != 0 || len(b) == 0 || len(b) > maxTargets*targetSize {
		return nil, errWire
	}
	ts := make([]target, 0, len(b)/targetSize)
	for ; len(b) > 0; b = b[targetSize:] {
		t, err := decodeTarget(b)
		if err != nil {
			return nil, err
		}
		ts = append(ts, t)
	}
	return ts, nil
}

func encodePlaces(places []int) []byte {
	var b []byte
	for _, i := range places {
		b = binary.AppendUvarint(b, uint64(i))
	}
	return b
}

// decodePlaces reads places in a list of n.
func decodePlaces(b []byte, n int) ([]int, error) {
	var places []int
	r := wire.Reader{B: b}
	for len(r.B) > 0 && !r.Bad && len(places) <= n {
		places = append(places, int(r.Uvarint(uint64(n-1))))
	}
	if r.Bad || len(places) > n {
		return nil, errWire
	}
	return places, nil
}
