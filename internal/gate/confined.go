package gate

import (
	"bytes"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// bound is what confines a caller that only its own kernel knows how to apply.
type bound uint8

const (
	free     bound = iota
	labelled       // a Landlock domain, an AppArmor profile, an SELinux domain
	traced         // a filter that may ask a tracer: not asked about calls that are caught
)

// maxLabel is above what an AppArmor profile and its namespace need.
const maxLabel = 4096

func (d *identities) boundOf(tid int, status []byte) bound {
	if d.inLandlock(tid) {
		return labelled
	}
	if !bytes.Contains(status, []byte("\nTracerPid:\t0\n")) {
		if _, filters, ok := bytes.Cut(status, []byte("\nSeccomp_filters:\t")); ok {
			filters, _, _ = bytes.Cut(filters, []byte("\n"))
			if n, err := strconv.Atoi(string(filters)); err != nil || n > d.own.Filters+1 { // one is the gate's
				return traced
			}
		}
	}
	if d.hasLabel(tid) {
		return labelled
	}
	return free
}

// inLandlock reports whether a thread is in a Landlock domain that this process is not in.
func (d *identities) inLandlock(tid int) bool { return !d.own.Landlock && proc.InLandlock(tid) }

// hasLabel reports whether a security module may confine a thread more than this process.
func (d *identities) hasLabel(tid int) bool {
	if d.own.Label == "" {
		return false
	}
	b := make([]byte, maxLabel)
	n, err := sys.ReadFileAt(d.dir, []byte(strconv.Itoa(tid)+"/attr/current\x00"), b)
	return err != nil || proc.LabelConfines(string(bytes.Trim(b[:n], "\x00\n")), d.own.Label)
}

// keepHere ends a call of a confined caller, the process pid: it acts on its own node only, by its own kernel, and
// if its tracer would have to be asked, on itself only.
func (c *caught) keepHere(row *call.Call, pid int32, by bound) {
	itself := int32(c.n.Args[row.PID]) == pid
	if by == traced && !itself || row.Nr >= call.Rexecve { // no kernel knows these calls
		c.fail(unix.EPERM)
		return
	}
	c.goOn()
}

// enterDomain notes that the caller is in a Landlock domain from now on.
func (c *caught) enterDomain() {
	if int32(c.n.Args[0]) >= 0 { // else it changes what is logged
		if err := proc.NoteLandlock(int(c.n.TID)); err != nil && c.valid() == nil {
			c.g.log.Error("cannot record a Landlock domain", "tid", c.n.TID, "error", err)
			c.fail(unix.EAGAIN)
			return
		}
	}
	c.goOn()
}
