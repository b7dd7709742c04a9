package image

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"strings"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/proc"
)

// An outline is the part of a Process that decides how the task for its copy is created: its name, credentials,
// limits, children and standard streams. It is read while the process runs, so that the target can create that task
// in advance. It is only a guess, which the caller must compare with the snapshot.

// Outline returns that of a running process.
func Outline(pid int) (*Process, error) {
	status, err1 := proc.File(pid, "status")
	name, err2 := proc.File(pid, "comm")
	limits, err3 := limitsOf(pid)
	timers, err4 := proc.File(pid, "timers")
	if err := cmp.Or(err1, err2, err3, err4); err != nil {
		return nil, err
	}
	p := &Process{Threads: []*Thread{{Tid: int32(pid), Name: []byte(strings.TrimSuffix(string(name), "\n"))}},
		Credentials: credentialsIn(status), Limits: limits, Files: outlineStreams(pid)}
	if len(timers) > 0 {
		p.Timers = []*Timer{{}} // see FitsOldTask
	}
	for _, child := range proc.Children(int32(pid)) {
		p.addChild(child)
	}
	return p, nil
}

// outlineStreams returns the files among the descriptors 0 to 2 that will probably be streams or terminals.
func outlineStreams(pid int) (files []*File) {
	t, _ := tableOf(pid) // then there are none
	defer t.close()
	pidfd, _ := unix.PidfdOpen(pid, 0) // likewise
	defer func() { _ = unix.Close(pidfd) }()
	for fd := range 3 {
		f, err := t.lookAt(fd)
		if err != nil || fd > 0 && f.same(holder{pid, 0}) || fd > 1 && f.same(holder{pid, 1}) {
			continue
		}
		if f.stay = true; strings.HasPrefix(f.link, "pipe:") {
			_ = f.asStream(nil) // the kind shows the result
		} else if strings.HasPrefix(f.link, "/dev/") {
			f.outlineTerminal(pidfd)
		}
		if f.Stream != 0 {
			files = append(files, f.File)
		}
	}
	return files
}

func (f *openFile) outlineTerminal(pidfd int) {
	var err error
	if f.own, err = unix.PidfdGetfd(pidfd, f.fd, 0); err != nil {
		return
	}
	defer func() { _ = unix.Close(f.own) }()
	if unix.Fstat(f.own, &f.stat) == nil && isTerminal(f) && describeTerminal(nil, f) == nil {
		f.Kind = KindTerminal
	}
}

// WriteOutline writes an outline as one record.
func WriteOutline(to io.Writer, p *Process) error {
	b, err := proto.Marshal(p)
	if err != nil {
		return err
	}
	w := &Writer{w: bufio.NewWriter(to)}
	return cmp.Or(w.record(ofProcess, 0, b), w.w.Flush())
}

// ReadOutline reads what WriteOutline has written, and no more.
func ReadOutline(from io.Reader) (*Process, error) {
	r, p := &Reader{r: from}, &Process{}
	h, data, err := r.record(maxData)
	if err != nil {
		return nil, err
	}
	if h.Of != ofProcess || proto.Unmarshal(data, p) != nil || len(p.Credentials.GetUsers()) != 4 {
		return nil, fmt.Errorf("%w: invalid process outline", ErrDamaged)
	}
	return p, nil
}
