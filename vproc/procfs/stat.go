package procfs

import (
	"bytes"
	"slices"
	"strconv"
	"time"

	"ssi/internal/id"
	"ssi/vproc/usage"
)

// tick is how many ticks of stat a second has: USER_HZ, 100 on every architecture
// that Go knows.
const tick = 100

// The numbers of fields of proc_pid_stat(5), from 1.
const (
	statPPID    = 4
	statPGRP    = 5
	statSession = 6
	statTPGID   = 8
	statUser    = 14 // and the system, and both for its children
	statThreads = 20
	statStart   = 22
)

// rewriteStat turns a stat into that of the same process seen from here: shift is
// how many ticks the clock of its starts is before ours. It returns nil for what
// is not a stat.
func rewriteStat(b []byte, shift int64) []byte {
	end := bytes.LastIndexByte(b, ')') // the name may hold anything
	if end < 0 {
		return nil
	}
	out := make([]byte, 0, len(b)+8)
	out = append(out, b[:end+1]...)
	field := 3
	for f := range bytes.FieldsSeq(b[end+1:]) {
		out = append(out, ' ')
		switch field {
		case statPPID:
			f = seen(f, "1")
		case statPGRP, statSession, statTPGID:
			f = seen(f, "0") // as the kernel does it between PID namespaces
		case statStart:
			if start, err := strconv.ParseInt(string(f), 10, 64); err == nil {
				f = strconv.AppendInt(nil, max(0, start+shift), 10)
			}
		}
		out = append(out, f...)
		field++
	}
	if field <= statStart {
		return nil
	}
	return append(out, '\n')
}

// beforeBoot returns the ticks by which a process is older than the result of rewriteStat shows.
func beforeBoot(b []byte, shift int64) int64 { return max(0, -statField(b, statStart)-shift) }

// withUsage adds to a stat what the process has had on other nodes. Its start may be before the boot then.
func withUsage(b []byte, more usage.Account) []byte {
	end := bytes.LastIndexByte(b, ')') + 1
	fields := bytes.Fields(b[end:])
	for n, add := range map[int]time.Duration{statUser: more.Own.User, statUser + 1: more.Own.System,
		statUser + 2: more.Children.User, statUser + 3: more.Children.System, statStart: -more.Age} {
		if v := statField(b, n); v >= 0 {
			fields[n-3] = strconv.AppendInt(nil, v+int64(add/usage.Tick), 10)
		}
	}
	return slices.Concat(b[:end], []byte(" "), bytes.Join(fields, []byte(" ")), []byte("\n"))
}

// statField is a numeric field of a stat, or -1.
func statField(b []byte, n int) int64 {
	end := bytes.LastIndexByte(b, ')')
	if end < 0 {
		return -1
	}
	field := 3
	for f := range bytes.FieldsSeq(b[end+1:]) {
		if field == n {
			v, err := strconv.ParseInt(string(f), 10, 64)
			if err != nil {
				return -1
			}
			return v
		}
		field++
	}
	return -1
}

// comm is the name in a stat, with the newline that the file comm has.
func comm(stat []byte) []byte {
	from, to := bytes.IndexByte(stat, '('), bytes.LastIndexByte(stat, ')')
	if from < 0 || to < from {
		return []byte("\n")
	}
	return append(bytes.Clone(stat[from+1:to]), '\n')
}

// seen is the PID in f as it is seen from another node, where one that belongs to its node alone is own:
// a parent is init then, of which there is one.
func seen(f []byte, own string) []byte {
	if pid, err := strconv.ParseInt(string(f), 10, 32); err == nil && pid > 0 && id.PID(pid).Home() == 0 {
		return []byte(own)
	}
	return f
}

// rewriteStatus does for status what rewriteStat does for stat.
func rewriteStatus(b []byte) []byte {
	const key = "\nPPid:\t"
	before, rest, _ := bytes.Cut(b, []byte(key))
	parent, rest, ok := bytes.Cut(rest, []byte("\n"))
	if !ok {
		return b
	}
	return slices.Concat(before, []byte(key), seen(parent, "1"), []byte("\n"), rest)
}
