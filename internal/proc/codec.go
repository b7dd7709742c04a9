package proc

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"ssi/internal/wire"
)

// The first byte of an encoded Spec; a later layout gets another number. A node that does not know
// confinedVersion refuses what it would start without the confinement.
const (
	specVersion     = 4
	confinedVersion = 5 // a Confinement follows
)

// NotConfined is how Decode ends its refusal on a node that does not know confinedVersion.
const NotConfined = "version 5, this node knows 4"

// Limits of the parts of a Spec, for the decoder.
const (
	maxGroups = 65536 // NGROUPS_MAX
	maxLimits = 16    // RLIM_NLIMITS
	maxPath   = 4096  // PATH_MAX
)

// Bits of the byte that tells of session and background.
const (
	inSession    = 1 << 0
	inBackground = 1 << 1
)

// Append appends the encoding of s to b. It returns ErrTooLong if that is over
// MaxSpec.
func (s *Spec) Append(b []byte) ([]byte, error) {
	start := len(b)
	version := byte(specVersion)
	if s.Confined != nil {
		version = confinedVersion
	}
	b = append(b, version)
	b = appendStrings(b, s.Argv)
	b = appendString(b, s.Path)
	b = appendStrings(b, s.Env)
	b = appendString(b, s.Dir)
	b = binary.BigEndian.AppendUint32(b, s.UID)
	b = binary.BigEndian.AppendUint32(b, s.GID)
	b = binary.AppendUvarint(b, uint64(len(s.Groups)))
	for _, g := range s.Groups {
		b = binary.BigEndian.AppendUint32(b, g)
	}
	b = binary.BigEndian.AppendUint16(b, s.Umask)
	b = append(b, byte(s.Nice))
	b = binary.AppendUvarint(b, uint64(len(s.Limits)))
	for _, l := range s.Limits {
		b = append(b, l.Resource)
		b = binary.BigEndian.AppendUint64(b, l.Cur)
		b = binary.BigEndian.AppendUint64(b, l.Max)
	}
	session := byte(0)
	if s.Session {
		session |= inSession
	}
	if s.Background {
		session |= inBackground
	}
	b = append(b, session)
	b = binary.BigEndian.AppendUint64(b, s.Ignored)
	for _, v := range s.Place.numbers() {
		b = binary.BigEndian.AppendUint32(b, uint32(*v))
	}
	if c := s.Confined; c != nil {
		for _, set := range c.sets() {
			b = binary.BigEndian.AppendUint64(b, *set)
		}
		b = binary.BigEndian.AppendUint32(b, c.Securebits)
		noNewPrivs := byte(0)
		if c.NoNewPrivs {
			noNewPrivs = 1
		}
		b = append(b, noNewPrivs)
	}
	if len(b)-start > MaxSpec {
		return b[:start], fmt.Errorf("%w: %d bytes, at most %d", ErrTooLong, len(b)-start, MaxSpec)
	}
	return b, nil
}

func appendString(b []byte, s string) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

func appendStrings(b []byte, list []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, s := range list {
		b = appendString(b, s)
	}
	return b
}

var errDecode = errors.New("damaged description of a process")

// Decode reads a Spec from all of b and checks every value in it.
func Decode(b []byte) (*Spec, error) {
	if len(b) > MaxSpec {
		return nil, ErrTooLong
	}
	r := &wire.Reader{B: b}
	version := byte(r.Uint(1))
	if version != specVersion && version != confinedVersion {
		return nil, fmt.Errorf("%w: version %d, this node knows %d", errDecode, version, confinedVersion)
	}
	s := &Spec{Argv: readStrings(r), Path: readString(r), Env: readStrings(r), Dir: readString(r),
		UID: uint32(r.Uint(4)), GID: uint32(r.Uint(4))}
	if n := r.Count(4, maxGroups); n > 0 {
		s.Groups = make([]uint32, n)
		for i := range s.Groups {
			s.Groups[i] = uint32(r.Uint(4))
		}
	}
	s.Umask = uint16(r.Uint(2))
	s.Nice = int8(r.Uint(1))
	if n := r.Count(17, maxLimits); n > 0 {
		s.Limits = make([]Rlimit, n)
		for i := range s.Limits {
			s.Limits[i] = Rlimit{Resource: byte(r.Uint(1)), Cur: r.Uint(8), Max: r.Uint(8)}
		}
	}
	session := r.Uint(1)
	s.Session, s.Background = session&inSession != 0, session&inBackground != 0
	s.Ignored = r.Uint(8)
	for _, v := range s.Place.numbers() {
		*v = int32(uint32(r.Uint(4)))
	}
	if version == confinedVersion {
		c := &Confinement{}
		for _, set := range c.sets() {
			*set = r.Uint(8)
		}
		c.Securebits = uint32(r.Uint(4))
		noNewPrivs := r.Uint(1)
		c.NoNewPrivs = noNewPrivs == 1
		r.Bad = r.Bad || noNewPrivs > 1 || c.Securebits&^securebits != 0
		s.Confined = c
	}
	if !r.Whole() || session&^(inSession|inBackground) != 0 {
		return nil, errDecode
	}
	return s, s.check()
}

func (s *Spec) check() error {
	switch {
	case len(s.Argv) == 0 || s.Argv[0] == "" && s.Path == "":
		return fmt.Errorf("%w: no command", errDecode)
	case s.Path != "" && (!strings.Contains(s.Path, "/") || len(s.Path) >= maxPath):
		return fmt.Errorf("%w: invalid command path", errDecode)
	case len(s.Dir) == 0 || s.Dir[0] != '/' || len(s.Dir) >= maxPath:
		return fmt.Errorf("%w: the working directory is not an absolute path", errDecode)
	case s.UID == 1<<32-1 || s.GID == 1<<32-1: // -1 means "leave it" to setresuid(2)
		return fmt.Errorf("%w: no such user or group", errDecode)
	case s.Background && !s.Session:
		return fmt.Errorf("%w: a background process without a session", errDecode)
	case !s.Place.valid():
		return fmt.Errorf("%w: invalid PID, parent, process group or session", errDecode)
	case s.Umask > 0o777 || s.Nice < -20 || s.Nice > 19:
		return fmt.Errorf("%w: umask or nice value out of range", errDecode)
	}
	for _, l := range s.Limits {
		if l.Resource >= maxLimits || l.Cur > l.Max {
			return fmt.Errorf("%w: resource limit", errDecode)
		}
	}
	return nil
}

// readString takes a string without NUL, which execve(2) would end it at.
func readString(r *wire.Reader) string {
	v := r.Take(r.Count(1, MaxSpec))
	r.Bad = r.Bad || bytes.IndexByte(v, 0) >= 0
	return string(v)
}

func readStrings(r *wire.Reader) []string {
	var list []string
	if n := r.Count(1, MaxSpec); n > 0 {
		list = make([]string, n)
	}
	for i := range list {
		list[i] = readString(r)
	}
	return list
}
