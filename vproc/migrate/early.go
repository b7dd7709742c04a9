package migrate

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/internal/resume"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// The target creates the task for a copy while the process still runs. The source guesses the request and an
// image.Outline, and compares both with the snapshot. If they differ, or if the target fails, the migration starts
// over on the same stream without a guess. An early task therefore never decides the outcome.

// guess is what the source has sent early.
type guess struct {
	opening  []byte // without flagEarly
	outline  *image.Process
	answered bool
	created  bool // the target has the task
}

// errRestart ends the target's use of an early task.
var errRestart = errors.New("the source has withdrawn its guess")

// openEarly sends a guess, once, unless the target is older or would not create a task.
func (g group) openEarly(eng *Engine) {
	if len(g) != 1 {
		return
	}
	m := g[0]
	if m.guessed || !m.Direct || m.Job || m.DryRun || m.goesHome() {
		return
	}
	m.guessed = true
	outline, err := image.Outline(int(m.PID))
	if err != nil { // the dump reports such errors
		return
	}
	outline.Ancestors, outline.Context = ancestorsOf(int32(m.PID)), uint32(m.Context)
	req, err := m.guessRequest(eng, outline)
	if err != nil {
		return
	}
	opening, err1 := m.opening(req, 0)
	early, err2 := m.opening(req, flagEarly|flagPostcopy*protocol.Flag(m.postcopyLikely))
	message := bytes.NewBuffer(early)
	if cmp.Or(err1, err2, image.WriteOutline(message, outline)) == nil {
		m.guess = &guess{opening: opening, outline: outline}
		_, _ = m.stream.Write(message.Bytes()) // the next operation reports any error
	}
}

func (m *source) guessRequest(eng *Engine, outline *image.Process) (*protocol.Request, error) {
	if !m.Guest {
		return (&homeRoute{source: m}).request(outline)
	}
	if c := eng.c.Host.Outgoing(int32(m.PID)); c != nil {
		return c.Request(m.Token)
	}
	return nil, errors.ErrUnsupported
}

// opening returns the start of a stream.
func (m *source) opening(req *protocol.Request, flags uint8) ([]byte, error) {
	if req.Exact {
		flags |= flagExact
	}
	header := streamHeader{Home: m.PID.Home(), Inode: m.Inode, Flags: flags}
	if req.Adopted {
		header.Home, header.Flags = m.result.From, flags|flagAdopted
	}
	if req.Recalled {
		header.Flags |= flagRecalled
	}
	return req.Append(wire.Append(nil, header))
}

// awaitEarly waits for the target's answer to the guess, if there is one.
func (m *source) awaitEarly() error {
	if m.guess == nil || m.guess.answered {
		return nil
	}
	data, err := m.expect(frameCreated, nil)
	m.guess.answered, m.guess.created = true, bytes.Equal(data, []byte{1})
	return err
}

// open precedes the first head of an image. It sets the prefix that confirms the guess or opens the stream.
func (m *source) open(opening []byte, dump *image.Process) error {
	if err := m.awaitEarly(); err != nil {
		return err
	}
	if g := m.guess; g != nil && g.created && g.fits(opening, dump) {
		m.prefix = protocol.Frame(frameKeep)
		return nil
	} else if g != nil && g.created {
		_ = m.write(frameRestart) // the next operation reports any error
	}
	dump.Ancestors = ancestorsOf(int32(m.PID))
	m.prefix = opening
	return nil
}

// fits reports whether the target would have created the same task for a snapshot; see GuestProcess.Create.
func (g *guess) fits(opening []byte, dump *image.Process) bool {
	return bytes.Equal(opening, g.opening) && sameChildren(dump, g.outline) &&
		slices.Equal(dump.Credentials.Users, g.outline.Credentials.Users) &&
		(len(dump.Timers) == 0) == (len(g.outline.Timers) == 0)
}

func sameChildren(a, b *image.Process) bool {
	sorted := func(p *image.Process) []*image.Child {
		return slices.SortedFunc(slices.Values(p.Children), func(a, b *image.Child) int { return int(a.Pid - b.Pid) })
	}
	return slices.EqualFunc(sorted(a), sorted(b), func(a, b *image.Child) bool { return proto.Equal(a, b) })
}

// awaitHead prepares an early task, reports that, and returns the image that the source then sends for it.
func (t *target) awaitHead(p *inject.Process, outline *image.Process) (*image.Reader, error) {
	_, err := t.engine.host()
	if err = cmp.Or(err, image.Occupy(p)); err != nil {
		return nil, err
	}
	t.openMounts(outline)
	t.guarded()
	if t.postcopyLikely && t.engine.pages.CanPull() {
		t.releaseKit = t.engine.pages.PreparePull()
	}
	t.created = true
	_, _ = t.stream.Write(protocol.Frame(frameCreated, 1)) // the read reports any error
	_ = t.stream.SetReadDeadline(time.Now().Add(dumpTimeout))
	poll.KeepPolling()
	switch k, _, err := (&protocol.FrameReader{R: t.stream.Conn}).Next(); {
	case err != nil:
		return nil, err
	case k == frameRestart:
		return nil, errRestart
	case k != frameKeep:
		return nil, resume.ErrFrame
	}
	return image.ReadHead(t.stream)
}

// endEarly releases what awaitHead has prepared, unless it was used.
func (t *target) endEarly() {
	if t.closeMounts(); t.releaseKit != nil {
		t.releaseKit()
	}
}
