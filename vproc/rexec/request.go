package rexec

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/wire"
)

// Bits of request.files and api.ExecRequest.Files.
const (
	noStdin     = 1 << 0
	splitStderr = 1 << 1
	background  = 1 << 2 // only with a terminal: the caller does not have its own
	asSurrogate = 1 << 3 // only to the caller's node: the command shall have the caller's place
	bonded      = 1 << 6 // only between nodes: a bond follows
	hasTerm     = 1 << 7 // only between nodes: a terminal follows
)

// request is one command to run, as it travels between nodes.
type request struct {
	spec  proc.Spec
	files uint8
	term  *api.Term // nil: no terminal
	bond  bond      // none: the command ends with its connection
	tty   *api.TTY  // only with a bond and without term: of a caller that has one
	// exact is for a process that has left its home, and travels in its journey: of a pipe there it takes what it has
	// read and no more, so that it can come back.
	exact bool
}

const (
	requestVersion = 1
	maxRequest     = proc.MaxSpec + 2 + termSize + bondSize + 1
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
func (r *request) append(b []byte) ([]byte, error) {
	start := len(b)
	b = append(b, 0, 0, 0, 0, requestVersion, r.files)
	if r.term != nil {
		b[len(b)-1] |= hasTerm
		b = appendTerm(b, r.term)
	}
	if r.bond != (bond{}) {
		b[start+headSize+1] |= bonded
		b = wire.Append(b, r.bond)
		if t := r.tty; t == nil {
			b = append(b, 0)
		} else {
			b = append(b, ttyThere|t.Files&ttyFiles)
			if t.Background {
				b[len(b)-1] |= ttyBackground
			}
			b = appendTerm(b, &t.Term)
		}
	}
	b, err := r.spec.Append(b)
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

func appendTerm(b []byte, t *api.Term) []byte {
	w := term{Iflag: t.Iflag, Oflag: t.Oflag, Cflag: t.Cflag, Lflag: t.Lflag, Rows: t.Rows, Cols: t.Cols,
		Controls: t.Controls}
	copy(w.Cc[:], t.Cc)
	return wire.Append(b, w)
}

// decodeTerm reads termSize bytes, or returns nil.
func decodeTerm(b []byte) *api.Term {
	var w term
	if !wire.Decode(b, &w) {
		return nil
	}
	return &api.Term{Iflag: w.Iflag, Oflag: w.Oflag, Cflag: w.Cflag, Lflag: w.Lflag, Cc: w.Cc[:],
		Rows: w.Rows, Cols: w.Cols, Controls: w.Controls}
}

// decodeRequest reads what append made, without the length.
func decodeRequest(b []byte) (*request, error) {
	r := wire.Reader{B: b}
	if r.Uint(1) != requestVersion {
		return nil, fmt.Errorf("%w: request of another version", resume.ErrFrame)
	}
	files := uint8(r.Uint(1))
	req := &request{files: files &^ (hasTerm | bonded)}
	if files&hasTerm != 0 {
		req.term = decodeTerm(r.Take(termSize))
	}
	if files&bonded != 0 {
		r.Bad = !wire.Decode(r.Take(bondSize), &req.bond)
		if tty := uint8(r.Uint(1)); tty != 0 {
			t := decodeTerm(r.Take(termSize))
			if t == nil || req.term != nil || tty&ttyThere == 0 {
				return nil, resume.ErrFrame
			}
			req.tty = &api.TTY{Term: *t, Files: tty & ttyFiles, Background: tty&ttyBackground != 0}
		}
	}
	if r.Bad {
		return nil, resume.ErrFrame
	}
	spec, err := proc.Decode(r.B)
	if err != nil {
		return nil, err
	}
	inBackground := req.files&background != 0
	if spec.Session != (req.term != nil) || spec.Background != inBackground ||
		req.files&^(noStdin|splitStderr|background) != 0 {
		return nil, resume.ErrFrame
	}
	req.spec = *spec
	return req, nil
}

// name is the command's name for messages.
func (r *request) name() string { return r.spec.Argv[0] }

// termios is t over the modes that a new terminal has.
func termios(base unix.Termios, t *api.Term) *unix.Termios {
	base.Iflag, base.Oflag, base.Lflag = t.Iflag, t.Oflag, t.Lflag
	base.Cflag = base.Cflag&unix.CBAUD | t.Cflag&^unix.CBAUD
	copy(base.Cc[:], t.Cc)
	return &base
}

// setEnv returns env with the one variable changed or added.
func setEnv(env []string, name, value string) []string {
	others := slices.DeleteFunc(slices.Clone(env), func(v string) bool { return strings.HasPrefix(v, name+"=") })
	return append(others, name+"="+value)
}

// joinNUL and splitNUL carry strings in api.ExecRequest.
func joinNUL(list []string) []byte {
	var b []byte
	for _, s := range list {
		b = append(append(b, s...), 0)
	}
	return b
}

func splitNUL(b []byte) []string {
	if len(b) == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
}
