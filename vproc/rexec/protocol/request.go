package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/invocation"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/wire"
)

// Bits of Request.Files and api.ExecRequest.Files.
const (
	NoStdin     = invocation.NoStdin
	SplitStderr = invocation.SplitStderr
	JoinStderr  = invocation.JoinStderr
	Background  = invocation.Background
	AsSurrogate = invocation.AsSurrogate
	hasSession  = 1 << 6 // only between nodes: a Session follows
	hasTerm     = 1 << 7 // only between nodes: a terminal follows
)

// Request describes a command to run on another node.
type Request struct {
	Spec    proc.Spec
	Files   uint8
	Term    *api.Term // nil: no terminal
	Session Session   // zero if the command ends with its connection
	TTY     *api.TTY  // the caller's controlling terminal; only with Session and without Term
	// Exact forbids reading ahead in a stdin pipe, so that a migrated process can return home without losing input. It
	// is sent in the header of the migration stream.
	Exact bool
	// Adopted means that the process is a member of a job and has no caller. It is sent like Exact.
	Adopted bool `json:",omitempty"`
	// Recalled means that the adopted process descends from a surrogate on the target. It is sent like Exact.
	Recalled bool `json:",omitempty"`
	// Locks is the payload of KindLocks at the start, or empty if the caller has no lock of any kind.
	Locks string
	// Started is the start time of the surrogate in ticks since 1970, or 0.
	Started int64 `json:",omitempty"`
}

// InNewTree reports whether the process is in a job for which the target creates every process, unlike in a recall.
func (r *Request) InNewTree() bool { return r.Adopted && !r.Recalled }

// Request.Started and Request.Locks are encoded as last environment entries, which older nodes replace. Their marks in
// Spec.Ignored, the bits of signals that cannot be ignored, show that they come from a daemon and not from the user.
const (
	extraEntry  = "SSI_NODE="
	locksMark   = 1 << (unix.SIGKILL - 1)
	startedMark = 1 << (unix.SIGSTOP - 1)
)

func addExtra(spec *proc.Spec, mark uint64, value string) {
	spec.Env, spec.Ignored = append(slices.Clip(spec.Env), extraEntry+value), spec.Ignored|mark
}

// takeExtra is the inverse of addExtra. It returns "" if spec has no such entry.
func takeExtra(spec *proc.Spec, mark uint64) string {
	last := len(spec.Env) - 1
	if last < 0 || spec.Ignored&mark == 0 {
		return ""
	}
	value, ok := strings.CutPrefix(spec.Env[last], extraEntry)
	if !ok || value == "" {
		return ""
	}
	spec.Env, spec.Ignored = spec.Env[:last], spec.Ignored&^mark
	return value
}

const (
	requestVersion = 1
	// MaxRequest is the maximum size of an encoded Request, in bytes.
	MaxRequest = proc.MaxSpec + 2 + termSize + sessionSize + 1
)

// The byte after a Session is 0 if there is no TTY. Otherwise it has these bits, and the terminal modes follow.
const (
	ttyThere      = 1 << 7
	ttyBackground = 1 << 6
	ttyFiles      = 1<<3 - 1
)

// Append appends the encoded request: length (4 bytes), version, Files, optional Term, optional Session and TTY, Spec.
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
	spec := r.Spec
	if r.Started != 0 {
		addExtra(&spec, startedMark, strconv.FormatInt(r.Started, 10))
	}
	if r.Locks != "" {
		addExtra(&spec, locksMark, r.Locks)
	}
	b, err := spec.Append(b)
	if err != nil {
		return nil, err
	}
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start-4))
	return b, nil
}

// term is the wire format of api.Term. The kernel's struct termios has 19 control characters and uses 17.
type term struct {
	Iflag, Oflag, Cflag, Lflag uint32
	Cc                         [18]byte
	Controls                   bool
	Rows, Cols                 uint16
}

const termSize = 4*4 + 19 + 2*2

// AppendTerm appends the encoded terminal modes and size.
func AppendTerm(b []byte, t *api.Term) []byte {
	w := term{Iflag: t.Iflag, Oflag: t.Oflag, Cflag: t.Cflag, Lflag: t.Lflag, Rows: t.Rows, Cols: t.Cols,
		Controls: t.Controls}
	copy(w.Cc[:], t.Cc)
	return wire.Append(b, w)
}

// DecodeTerm decodes the output of AppendTerm. It returns nil if b is malformed.
func DecodeTerm(b []byte) *api.Term {
	var w term
	if !wire.Decode(b, &w) {
		return nil
	}
	return &api.Term{Iflag: w.Iflag, Oflag: w.Oflag, Cflag: w.Cflag, Lflag: w.Lflag, Cc: w.Cc[:],
		Rows: w.Rows, Cols: w.Cols, Controls: w.Controls}
}

// decodeRequest decodes the output of Append, without the length.
func decodeRequest(b []byte) (*Request, error) {
	r := wire.Reader{B: b}
	if r.Uint(1) != requestVersion {
		return nil, fmt.Errorf("%w: unsupported request version", resume.ErrFrame)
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
	req.Locks = takeExtra(spec, locksMark)
	if started := takeExtra(spec, startedMark); started != "" {
		if req.Started, err = strconv.ParseInt(started, 10, 64); err != nil || req.Started == 0 {
			return nil, resume.ErrFrame
		}
	}
	req.Spec = *spec
	return req, nil
}

// Name returns the command's name, for messages.
func (r *Request) Name() string { return r.Spec.Argv[0] }

// Termios returns base with the modes of t applied. It keeps the baud rate.
func Termios(base unix.Termios, t *api.Term) *unix.Termios {
	base.Iflag, base.Oflag, base.Lflag = t.Iflag, t.Oflag, t.Lflag
	base.Cflag = base.Cflag&unix.CBAUD | t.Cflag&^unix.CBAUD
	copy(base.Cc[:], t.Cc)
	return &base
}

// JoinNUL encodes a list for api.ExecRequest by terminating each string with NUL.
func JoinNUL(list []string) []byte {
	var b []byte
	for _, s := range list {
		b = append(append(b, s...), 0)
	}
	return b
}

// SplitNUL is the inverse of JoinNUL.
func SplitNUL(b []byte) []string {
	if len(b) == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
}

// ReadOpening reads the first message of a command's connection: a Request or a KindResume frame. The first byte of a
// Request is always 0, which tells them apart.
func ReadOpening(r io.Reader) (*Request, *ResumeRequest, error) {
	var head [HeadSize]byte
	size, err := wire.Tagged(MaxRequest).ReadHead(r, head[:])
	if errors.Is(err, wire.ErrTooLong) {
		err = proc.ErrTooLong
	}
	if err != nil {
		return nil, nil, err
	}
	b, err := wire.ReadBody(r, nil, size)
	if err != nil {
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

// TermOf converts terminal modes to an api.Term.
func TermOf(m *unix.Termios) *api.Term {
	return &api.Term{Iflag: m.Iflag, Oflag: m.Oflag, Cflag: m.Cflag, Lflag: m.Lflag,
		Cc: append([]byte(nil), m.Cc[:]...)}
}
