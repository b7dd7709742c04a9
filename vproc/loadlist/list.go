package loadlist

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

const (
	// Path is the file as people know it.
	Path = "/cluster/etc/loadlevellist"
	// realPath is where that leads, without a look into the clusterwide /proc, which needs this process.
	realPath = "/etc/loadlevellist"
	// OwnPath is a second one, which each node has for itself.
	OwnPath = "/etc/ssi/loadlevellist"
	// searched is where a name without a slash is looked for.
	searched    = "/usr/local/bin:/usr/bin:/bin"
	maxProblems = 10
)

// File tells files of this machine apart.
type File struct{ Device, Inode uint64 }

// FileOf is that of a stat(2).
func FileOf(st *unix.Stat_t) File { return File{st.Dev, st.Ino} }

// List is the registered programs.
type List struct {
	Programs map[File]string // an absolute path of each
	Common   []string        // those of the file Path, sorted
	Problems []string        // a line for each of that file that does not count
	own      []string        // the same of OwnPath
}

// read makes the list of a root directory. Without the files it is empty.
func read(root *os.File) *List {
	l := &List{Programs: map[File]string{}}
	l.Problems = l.addFile(root, realPath, Path)
	l.Common = slices.Sorted(maps.Values(l.Programs))
	l.own = l.addFile(root, OwnPath, OwnPath)
	return l
}

// addFile registers the programs of a file that people know by a name, and returns what is wrong with it.
func (l *List) addFile(root *os.File, file, name string) (problems []string) {
	text, err := content(root, file)
	if err != nil && !errors.Is(err, unix.ENOENT) {
		problems = []string{fmt.Sprintf("%s: %v", name, err)}
	}
	for _, ln := range parse(text) {
		if ln.err == nil {
			ln.err = l.add(root, ln.name)
		}
		if ln.err != nil {
			problems = append(problems, fmt.Sprintf("%s:%d: %v", name, ln.number, ln.err))
		}
	}
	if more := len(problems) - maxProblems; more > 0 {
		problems = append(problems[:maxProblems], fmt.Sprintf("%s: %d more lines are ignored", name, more))
	}
	return problems
}

func content(root *os.File, file string) ([]byte, error) {
	fd, _, err := regular(root, file)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(fd) }()
	f, err := os.Open(fmt.Sprintf("/proc/self/fd/%d", fd))
	if err != nil {
		return nil, errors.Unwrap(err)
	}
	defer func() { _ = f.Close() }()
	return io.ReadAll(io.LimitReader(f, MaxSize+1))
}

// Look opens a path below a root directory as O_PATH.
func Look(root *os.File, name string, flags int) (fd int, err error) {
	how := unix.OpenHow{Flags: uint64(flags | unix.O_PATH | unix.O_CLOEXEC), Resolve: unix.RESOLVE_IN_ROOT}
	for range 16 {
		// EAGAIN: something was renamed while the path went by "..".
		if fd, err = unix.Openat2(int(root.Fd()), name, &how); !errors.Is(err, unix.EAGAIN) {
			break
		}
	}
	return fd, err
}

// regular is Look for a regular file.
func regular(root *os.File, name string) (fd int, st unix.Stat_t, err error) {
	if fd, err = Look(root, name, 0); err != nil {
		return -1, st, err
	}
	if err = unix.Fstat(fd, &st); err == nil && st.Mode&unix.S_IFMT != unix.S_IFREG {
		err = errors.New("not a regular file")
	}
	if err != nil {
		_ = unix.Close(fd)
	}
	return fd, st, err
}

// add registers a program. A name stands for each program that has it in the directories of searched.
func (l *List) add(root *os.File, name string) error {
	if !path.IsAbs(name) {
		found := false
		for dir := range strings.SplitSeq(searched, ":") {
			found = l.add(root, dir+"/"+name) == nil || found
		}
		if !found {
			return fmt.Errorf("%.80q is not a program in %s", name, searched)
		}
		return nil
	}
	if OfNode(path.Clean(name)) {
		return fmt.Errorf("%.80q is in a node-local directory", name)
	}
	fd, st, err := regular(root, name)
	if err != nil {
		return fmt.Errorf("%.80q: %w", name, err)
	}
	_ = unix.Close(fd)
	if st.Mode&0o111 == 0 {
		return fmt.Errorf("%.80q is not executable", name)
	}
	if _, known := l.Programs[FileOf(&st)]; !known {
		l.Programs[FileOf(&st)] = name
	}
	return nil
}

// Has reports whether a file is in the list.
func (l *List) Has(f File) bool { return l.Programs[f] != "" }

// Registered reports whether a process of this machine runs a program or a script of the list, or descends from
// bash-ll.
func (l *List) Registered(pid int) bool {
	var st unix.Stat_t
	if len(l.Programs) > 0 && unix.Stat(fmt.Sprintf("/proc/%d/exe", pid), &st) == nil &&
		(l.Has(FileOf(&st)) || l.hasScript(pid)) {
		return true
	}
	return OfShell(pid)
}

// hasScript looks at the script that a process runs: that gives it its name, and is the first or second argument of
// its interpreter.
func (l *List) hasScript(pid int) bool {
	name, _ := proc.File(pid, "comm")
	words := wordsOf(pid, "cmdline")
	for i := 1; i < min(len(words), 3); i++ {
		const nameSize = 15
		if base := path.Base(words[i]); base[:min(len(base), nameSize)]+"\n" != string(name) {
			continue
		}
		from := "cwd"
		if path.IsAbs(words[i]) {
			from = "root"
		}
		var st unix.Stat_t
		if !OfNode(words[i]) && unix.Stat(fmt.Sprintf("/proc/%d/%s/%s", pid, from, words[i]), &st) == nil &&
			l.Has(FileOf(&st)) {
			return true
		}
	}
	return false
}

// wordsOf is the arguments or the environment of a process; nothing if it has ended.
func wordsOf(pid int, file string) []string {
	b, _ := proc.File(pid, file)
	return strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
}
