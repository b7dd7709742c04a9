package protocol

import (
	"encoding/binary"
	"fmt"
	"io"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/wire"
)

// Bits of request.files and api.ExecRequest.Files.
const (
	NoStdin     = 1 << 0
	SplitStderr = 1 << 1
	Background  = 1 << 2 // only with a terminal: the caller does not have its own
	AsSurrogate = 1 << 3 // only to the caller's node: the command shall have the caller's place
	hasSession  = 1 << 6 // only between nodes: a bond follows
	hasTerm     = 1 << 7 // only between nodes: a terminal follows
)

// request is one command to run, as it travels between nodes.
type Request struct {
	Spec    proc.Spec
	Files   uint8
	Term    *api.Term // nil: no terminal
	Session Session   // none: the command ends with its connection
	TTY     *api.TTY  // only with a bond and without term: of a caller that has one
	// exact is for a process that has left its home, and travels in its journey: of a pipe there it takes what it has
	// read and no more, so that it can come back.
	Exact bool
}

const (
	requestVersion = 1
	MaxRequest     = proc.MaxSpec + 2 + termSize + sessionSize + 1
)

// The byte after a bond tells of the tty: 0, or ttyThere, perhaps ttyBackground, and its
// Files. The terminal follows.
const (
	ttyThere      = 1 << 7
	ttyBackground = 1 << 6
	ttyFiles      = 1<<3 - 1
)

// append appends the encoding: length (4 bytes), version, files, a terminal or
// nothing, a bond and a tty or nothing, the Spec.
func (r *Request) Append(b []byte) ([]byte, error) {
	start := len(b)
	b = append(b, 0, 0, 0, 0, requestVersion, r.Files)
	if r.Term != nil {
		b[len(b)-1] |= hasTerm
		b = AppendTerm(b, r.Term)
	}
	if r.Session != (Session{}) {
		b[start+HeadSize+1] |= hasSession
		b = wire.Append(b, r.Session)
		if t := r.TTY; t == nil {
			b = append(b, 0)
		} else {
			b = append(b, ttyThere|t.Files&ttyFiles)
			if t.Background {
				b[len(b)-1] |= ttyBackground
			}
			b = AppendTerm(b, &t.Term)
		}
	}
	b, err := r.Spec.Append(b)
	if err != nil {
		return nil, err
	}
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start-4))
	return b, nil
}

// term is an api.Term as it travels: struct termios of the kernel has 19 control characters, and uses 17.
type term struct {
	Iflag, Oflag, Cflag, Lflag uint32
	Cc                         [18]byte
	Controls                   bool
	Rows, Cols                 uint16
}

const termSize = 4*4 + 19 + 2*2

func AppendTerm(b []byte, t *api.Term) []byte {
	w := term{Iflag: t.Iflag, Oflag: t.Oflag, Cflag: t.Cflag, Lflag: t.Lflag, Rows: t.Rows, Cols: t.Cols,
		Controls: t.Controls}
	copy(w.Cc[:], t.Cc)
	return wire.Append(b, w)
}

// decodeTerm reads termSize bytes, or returns nil.
func DecodeTerm(b []byte) *api.Term {
	var w term
	if !wire.Decode(b, &w) {
		return nil
	}
	return &api.Term{Iflag: w.Iflag, Oflag: w.Oflag, Cflag: w.Cflag, Lflag: w.Lflag, Cc: w.Cc[:],
		Rows: w.Rows, Cols: w.Cols, Controls: w.Controls}
}

// decodeRequest reads what append made, without the length.
func decodeRequest(b []byte) (*Request, error) {
	r := wire.Reader{B: b}
	if r.Uint(1) != requestVersion {
		return nil, fmt.Errorf("%w: request of another version", resume.ErrFrame)
	}
	files := uint8(r.Uint(1))
	req := &Request{Files: files &^ (hasTerm | hasSession)}
	if files&hasTerm != 0 {
		req.Term = DecodeTerm(r.Take(termSize))
	}
	if files&hasSession != 0 {
		r.Bad = !wire.Decode(r.Take(sessionSize), &req.Session)
		if tty := uint8(r.Uint(1)); tty != 0 {
			t := DecodeTerm(r.Take(termSize))
			if t == nil || req.Term != nil || tty&ttyThere == 0 {
				return nil, resume.ErrFrame
			}
			req.TTY = &api.TTY{Term: *t, Files: tty & ttyFiles, Background: tty&ttyBackground != 0}
		}
	}
	if r.Bad {
		return nil, resume.ErrFrame
	}
	spec, err := proc.Decode(r.B)
	if err != nil {
		return nil, err
	}
	inBackground := req.Files&Background != 0
	if spec.Session != (req.Term != nil) || spec.Background != inBackground ||
		req.Files&^(NoStdin|SplitStderr|Background) != 0 {
		return nil, resume.ErrFrame
	}
	req.Spec = *spec
	return req, nil
}

// name is the command's name for messages.
func (r *Request) Name() string { return r.Spec.Argv[0] }

// termios is t over the modes that a new terminal has.
func Termios(base unix.Termios, t *api.Term) *unix.Termios {
	base.Iflag, base.Oflag, base.Lflag = t.Iflag, t.Oflag, t.Lflag
	base.Cflag = base.Cflag&unix.CBAUD | t.Cflag&^unix.CBAUD
	copy(base.Cc[:], t.Cc)
	return &base
}

// joinNUL and splitNUL carry strings in api.ExecRequest.
func JoinNUL(list []string) []byte {
	var b []byte
	for _, s := range list {
		b = append(append(b, s...), 0)
	}
	return b
}

func SplitNUL(b []byte) []string {
	if len(b) == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
}

// readOpening reads what opens a command: a request, or a frame of kindResume. The first
// byte of a request's length is 0.
func ReadOpening(r io.Reader) (*Request, *ResumeRequest, error) {
	var head [HeadSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, nil, err
	}
	size := binary.BigEndian.Uint32(head[:]) & 0xFFFFFF
	if size > MaxRequest {
		return nil, nil, proc.ErrTooLong
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, nil, err
	}
	if head[0] == 0 {
		req, err := decodeRequest(b)
		return req, nil, err
	}
	var again ResumeRequest
	if Kind(head[0]) != KindResume|Loose || !wire.Decode(b, &again) {
		return nil, nil, resume.ErrFrame
	}
	return nil, &again, nil
}

// termOf is the modes of a terminal as they travel.
func TermOf(m *unix.Termios) *api.Term {
	return &api.Term{Iflag: m.Iflag, Oflag: m.Oflag, Cflag: m.Cflag, Lflag: m.Lflag,
		Cc: append([]byte(nil), m.Cc[:]...)}
}
