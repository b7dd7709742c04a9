package fuse

import (
	"encoding/binary"
	"time"
)

// Attr is what stat(2) tells of a file.
type Attr struct {
	Ino          uint64 // 0: the node ID
	Size, Blocks uint64 // in bytes; of 512 bytes
	Mtime        time.Time
	Atime, Ctime time.Time // the zero time: as Mtime
	Mode         uint32    // with the type, as in st_mode
	Nlink        uint32
	UID, GID     uint32
	Rdev         uint32
}

// Entry is the answer to a lookup: what lies behind a name, and for how long the
// kernel may believe it without asking again. Node 0 is "no such name", believed
// for EntryTTL.
type Entry struct {
	Node       uint64
	Generation uint64        // tells apart files that had the same Node one after the other
	EntryTTL   time.Duration // of the name
	AttrTTL    time.Duration // of Attr
	Attr       Attr
}

// Dirent is a name in a directory. Off is where the listing goes on after it.
type Dirent struct {
	Name string
	Node uint64
	Off  uint64
	Type uint32 // S_IFDIR and so on
}

const (
	attrLen   = 88
	entryLen  = 40 + attrLen
	direntLen = 24
)

func stamp(t, other time.Time) (sec uint64, nsec uint32) {
	if t.IsZero() {
		t = other
	}
	if t.IsZero() {
		return 0, 0
	}
	return uint64(t.Unix()), uint32(t.Nanosecond())
}

func (m message) attr(node uint64, a *Attr) message {
	if a.Ino != 0 {
		node = a.Ino
	}
	atime, ansec := stamp(a.Atime, a.Mtime)
	mtime, mnsec := stamp(a.Mtime, a.Mtime)
	ctime, cnsec := stamp(a.Ctime, a.Mtime)
	const blockSize, flags = 4096, 0
	return m.u64(node, a.Size, a.Blocks, atime, mtime, ctime).u32(ansec, mnsec, cnsec, a.Mode, a.Nlink, a.UID,
		a.GID, a.Rdev, blockSize, flags)
}

func (m message) entry(e *Entry) message {
	m = m.u64(e.Node, e.Generation, uint64(e.EntryTTL/time.Second), uint64(e.AttrTTL/time.Second))
	return m.u32(uint32(e.EntryTTL%time.Second), uint32(e.AttrTTL%time.Second)).attr(e.Node, &e.Attr)
}

func direntSize(name string) int { return (direntLen + len(name) + 7) &^ 7 }

func (m message) dirent(d *Dirent) message {
	// DT_DIR is S_IFDIR>>12, and so on
	m = append(m.u64(d.Node, d.Off).u32(uint32(len(d.Name)), d.Type>>12), d.Name...)
	return append(m, make([]byte, direntSize(d.Name)-direntLen-len(d.Name))...)
}

// message is what is sent to the kernel.
type message []byte

const outHeaderLen = 16

// begin makes a message that has room for an answer, header included.
func begin() message { return make(message, outHeaderLen, 320) }

func (m message) u16(v ...uint16) message {
	for _, v := range v {
		m = binary.NativeEndian.AppendUint16(m, v)
	}
	return m
}

func (m message) u32(v ...uint32) message {
	for _, v := range v {
		m = binary.NativeEndian.AppendUint32(m, v)
	}
	return m
}

func (m message) u64(v ...uint64) message {
	for _, v := range v {
		m = binary.NativeEndian.AppendUint64(m, v)
	}
	return m
}

// head fills in the header of a message that has more bytes behind it.
func (m message) head(id uint64, e int32, more int) {
	binary.NativeEndian.PutUint32(m, uint32(len(m)+more))
	binary.NativeEndian.PutUint32(m[4:], uint32(e))
	binary.NativeEndian.PutUint64(m[8:], id)
}
