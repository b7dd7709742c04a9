package proc

import (
	"cmp"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Command is what is to be executed.
type Command struct {
	Name  string   // for messages
	Files []string // what it may mean, in the order in which they are tried
	Shell bool     // a file that the kernel does not know how to execute is a script of sh(1)

	Searched bool // Files are of PATH, in the order of execvp(3)
}

// Command is what s executes, without a look at any file: the caller may have another root than the program.
func (s *Spec) Command() Command {
	if s.Path != "" {
		return Command{Name: s.Path, Files: []string{s.Path}}
	}
	c := Command{Name: s.Argv[0], Shell: true, Searched: !strings.Contains(s.Argv[0], "/")}
	if !c.Searched {
		c.Files = []string{c.Name}
		return c
	}
	for dir := range strings.SplitSeq(pathOf(s.Env), ":") {
		c.Files = append(c.Files, cmp.Or(dir, ".")+"/"+c.Name)
	}
	return c
}

// DescriptorPath returns the path by which a process refers to one of its descriptors.
func DescriptorPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// Existing is c without what PATH names and is no file here. dir is the working directory.
func (c Command) Existing(dir string) Command {
	if !c.Searched {
		return c
	}
	c.Files = slices.DeleteFunc(slices.Clone(c.Files), func(file string) bool {
		if !filepath.IsAbs(file) {
			file = dir + "/" + file
		}
		var st unix.Stat_t
		err := unix.Stat(file, &st)
		return err != unix.EACCES && st.Mode&unix.S_IFMT != unix.S_IFREG
	})
	return c
}

// pathOf returns the PATH of an environment, or that of the C library.
func pathOf(env []string) string {
	for _, v := range env {
		if p, ok := strings.CutPrefix(v, "PATH="); ok {
			return p
		}
	}
	return "/bin:/usr/bin"
}

// NotFound is what execvp(3) has to say of the command before it tries a file.
func (c *Command) NotFound() *Failure {
	return &Failure{Op: "exec", Path: c.Name, Errno: unix.ENOENT}
}

// Next is what execvp(3) has to say once file could not be
// executed for e, and f is what it had to say before: that nothing was found is the
// last word only if there is no better one.
func (c *Command) Next(f *Failure, file string, e unix.Errno) *Failure {
	switch e {
	case unix.ENOENT, unix.ENOTDIR: // an interpreter may be missing
		if strings.Contains(c.Name, "/") {
			return &Failure{Op: f.Op, Path: f.Path, Errno: e}
		}
		return f
	case unix.EACCES, unix.EPERM, unix.ELOOP, unix.ENAMETOOLONG:
		return &Failure{Op: "exec", Path: file, Errno: e}
	case unix.EAGAIN, unix.ENOMEM, unix.EMFILE, unix.ENFILE:
		return &Failure{Op: "fork", Path: file, Errno: e}
	}
	return &Failure{Op: "exec", Path: file, Errno: e}
}

// Final reports whether no other file is tried after f.
func (f *Failure) Final() bool {
	switch f.Errno {
	case unix.ENOENT, unix.ENOTDIR, unix.EACCES, unix.EPERM, unix.ELOOP, unix.ENAMETOOLONG:
		return false
	}
	return true
}
