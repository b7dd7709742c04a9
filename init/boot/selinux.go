package boot

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"ssi/internal/feature"
	"ssi/internal/whole"
)

const (
	// relabelMark, in the root directory, makes the distribution's init label all files and reboot; see selinux(8).
	relabelMark = ".autorelabel"
	labelName   = "security.selinux"
	// maxLabel limits a label, in bytes.
	maxLabel = 4096
)

func (b *boot) skipRelabel() string {
	if !feature.SELinuxUnloaded(os.DirFS("/")) {
		return "SELinux is not configured"
	}
	return ""
}

func (b *boot) markRelabel(context.Context, func(string)) (string, error) {
	return "no policy is loaded; the distribution relabels at its next boot", requestRelabel("/")
}

// requestRelabel does what the distribution does in a boot with SELinux disabled. ssi loads no policy, so new files
// get no labels, and confined programs could not use them after the next boot with one.
//
// The mark gets the label of /etc, because an enforcing policy hides unlabelled files from the program that looks
// for it.
func requestRelabel(root string) error {
	mark := filepath.Join(root, relabelMark)
	if _, err := os.Lstat(mark); err != nil { // an existing one may hold options
		if err := whole.Write(mark, 0o644, nil); err != nil {
			return err
		}
	}
	etc, label := filepath.Join(root, "etc"), make([]byte, maxLabel)
	n, err := unix.Getxattr(etc, labelName, label)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP) {
		return nil // the file system has never been labelled
	} else if err != nil {
		return &fs.PathError{Op: "getxattr", Path: etc, Err: err}
	}
	f, err := os.Open(mark)
	if err != nil {
		return err
	}
	return errors.Join(os.NewSyscallError("label "+mark, unix.Fsetxattr(int(f.Fd()), labelName, label[:n], 0)),
		f.Sync(), f.Close())
}
