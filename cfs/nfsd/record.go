package nfsd

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/whole"
)

// The kernel asks who has locks, so that a client gets them back after a restart of the server, and nobody else takes
// them meanwhile: struct cld_msg of linux/include/uapi/linux/nfsd/cld.h, version 1, in the byte order of the machine.
const (
	askCreate   = iota // a client has something now
	askRemove          // it has nothing any more
	askCheck           // did it have something?
	askDone            // the time to get it back is over
	askStart           // that time begins: who had something?
	askVersion         // of these messages
	askVersions = 1    // the answer

	nameAt     = 10
	maxName    = 1024
	messageLen = nameAt + maxName

	// maxRecord is how long the file of a record is read.
	maxRecord = 1 << 20
)

// message is one of the kernel's, or an answer to it.
type message [messageLen]byte

func (m *message) command() int { return int(m[1]) }
func (m *message) xid() uint32  { return binary.NativeEndian.Uint32(m[4:]) }

func (m *message) client() (string, error) {
	n := int(binary.NativeEndian.Uint16(m[8:]))
	if n == 0 || n > maxName {
		return "", fmt.Errorf("invalid client name length %d", n)
	}
	return string(m[nameAt : nameAt+n]), nil
}

// answer is m with a status.
func (m *message) answer(status unix.Errno) message {
	a := *m
	binary.NativeEndian.PutUint16(a[2:], uint16(-int16(status)))
	return a
}

// named is the answer that tells of one client, before the last one.
func (m *message) named(client string) message {
	a := m.answer(unix.EINPROGRESS)
	binary.NativeEndian.PutUint16(a[8:], uint16(len(client)))
	copy(a[nameAt:], client)
	return a
}

// record is which clients have something, as nfsdcld(8) keeps it.
type record struct {
	now    map[string]bool
	before map[string]bool // those that may get back what they had before the last start
}

// take is the answers to a message; changed says that the record has to be written.
func (r *record) take(m *message) (answers []message, changed bool) {
	last := m.answer(0)
	switch m.command() {
	case askVersion:
		last[8] = askVersions
	case askStart:
		if len(r.before) == 0 { // else the server was started again before they had it back
			r.before = r.now
		}
		r.now = map[string]bool{}
		for _, client := range slices.Sorted(maps.Keys(r.before)) {
			answers = append(answers, m.named(client))
		}
		changed = true
	case askDone:
		r.before, changed = nil, true
	case askCreate, askRemove, askCheck:
		client, err := m.client()
		switch {
		case err != nil:
			last = m.answer(unix.EINVAL)
		case m.command() == askCreate:
			changed = !r.now[client]
			r.now[client] = true
		case m.command() == askRemove:
			changed = r.now[client]
			delete(r.now, client)
		case !r.now[client] && !r.before[client]:
			last = m.answer(unix.ENOENT)
		}
	default:
		last = m.answer(unix.EOPNOTSUPP)
	}
	return append(answers, last), changed
}

// The file of a record has a line for each client: since when, and its name in hexadecimal digits.
const (
	lineNow    = "now"
	lineBefore = "before"
)

func readRecord(path string) (r record, err error) {
	r = record{now: map[string]bool{}, before: map[string]bool{}}
	b, err := whole.Read(path, maxRecord)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err != nil {
		return r, err
	}
	for line := range strings.Lines(string(b)) {
		since, digits, _ := strings.Cut(strings.TrimSpace(line), " ")
		client, err := hex.DecodeString(digits)
		of := map[string]map[string]bool{lineNow: r.now, lineBefore: r.before}[since]
		if err != nil || len(client) == 0 || len(client) > maxName || of == nil {
			return r, fmt.Errorf("%s is damaged: %.80q; remove it (clients will lose their locks)", path, line)
		}
		of[string(client)] = true
	}
	return r, nil
}

func (r *record) write(path string) error {
	var b strings.Builder
	for _, part := range []struct {
		since string
		of    map[string]bool
	}{{lineNow, r.now}, {lineBefore, r.before}} {
		for _, client := range slices.Sorted(maps.Keys(part.of)) {
			fmt.Fprintf(&b, "%s %x\n", part.since, client)
		}
	}
	return whole.Write(path, 0o600, []byte(b.String()))
}
