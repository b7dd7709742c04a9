package spawn

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// create starts the command of s in s.Dir, an empty one being the current directory, by start, which executes a file.
// A *proc.Failure of that is the last word.
func create(s *proc.Spec, start func(file string, argv []string) error) *proc.Failure {
	here, argv := s.Dir, s.Argv
	if here == "" {
		here, _ = os.Getwd()
	}
	command := s.Command().Existing(here)
	last := command.NotFound()
	var f *proc.Failure
	if len(command.Files) == 0 && errors.As(start("", argv), &f) { // the directory is missing, too
		return f
	}
	for _, file := range command.Files {
		err := start(file, argv)
		if command.Shell && errors.Is(err, syscall.ENOEXEC) {
			// a script without a first line; execvp(3) gives it to the shell
			err = start("/bin/sh", append([]string{"/bin/sh", file}, argv[1:]...))
		}
		if err == nil {
			return nil
		}
		if errors.As(err, &f) {
			return f
		}
		if last = command.Next(last, file, sys.Errno(err)); last.Final() {
			return last
		}
	}
	return last
}

// start makes the process of s, with these descriptors, that executes file. Its parent is that of this process.
func start(s *proc.Spec, files []int, terminal int, file string, argv []string) (pid, pidfd int, err error) {
	p := sys.Program{File: file, Argv: argv, Env: s.Env, Files: files, Sibling: true,
		Steps: []sys.Call{{Nr: unix.SYS_SETSID}}}
	if s.Session {
		p.Steps = append(p.Steps,
			sys.Call{Nr: unix.SYS_IOCTL, Args: [6]uint64{uint64(terminal), unix.TIOCSCTTY}})
	}
	p.Steps = append(p.Steps, s.Steps()...)
	chdir := len(p.Steps)
	if last := len(files) - 1; s.Dir == "/" && file == proc.DescriptorPath(last) {
		p.FD = last // no path is looked up, because even / and /proc can hang
	} else {
		p.Steps = append(p.Steps,
			sys.Call{Nr: unix.SYS_CHDIR, Mem: []sys.Memory{{Arg: 0, Data: append([]byte(s.Dir), 0)}}})
	}
	pid, pidfd, err = sys.Start(&p)
	var e *sys.StepError
	switch {
	case !errors.As(err, &e):
	case e.Step == chdir && p.FD == 0:
		err = &proc.Failure{Op: "chdir", Path: s.Dir, Errno: e.Errno}
	case e.Step < chdir:
		err = &proc.Failure{Op: "assume the caller's credentials", Path: s.Argv[0], Errno: e.Errno}
	}
	return pid, pidfd, err
}
