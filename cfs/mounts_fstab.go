package cfs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"ssi/internal/api"
	"ssi/internal/fstab"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/whole"
)

const (
	// FstabRole is the role that mounts one line of fstab(5), by the programs of the shared root. The node daemon
	// starts none of these: all its threads would wait with the one that does, if the server is away.
	FstabRole = "fstab"
	// fstabMark is there once this machine has mounted its lines: what somebody unmounts later stays so.
	fstabMark = "/run/ssi/fstab-mounted"
	lineTime  = time.Hour // with the check of a large disk
)

// linesOf is what a node mounts of an fstab that all share. Other lines are those of the machine that has the root.
func linesOf(text string, n id.Node) ([]fstab.Mount, error) {
	all, errs := fstab.Parse(text)
	return slices.DeleteFunc(fstab.Order(fstab.For(all, n)), func(m fstab.Mount) bool {
		return m.Node() == 0 && !m.Remote() && !m.Has(fstab.OptionLocal)
	}), errors.Join(errs...)
}

// lines reads them for this node.
func (r *Root) lines(ctx context.Context) (lines []fstab.Mount, err error) {
	var text []byte
	err = r.View(ctx, func() (err error) {
		text, err = whole.Read("/etc/fstab", fstab.MaxSize)
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	lines, err = linesOf(string(text), r.Cluster.Self())
	root, _ := placeIn(r.Cluster.Registry().Stale()) // enforce says what is wrong with it
	return withExternal(lines, root.Storage), err
}

// withExternal adds the tables of external file systems as lines without a number. One of fstab(5) goes before.
func withExternal(lines []fstab.Mount, tables []api.Storage) []fstab.Mount {
	for _, t := range tables {
		if t.Kind == api.StorageExternal && !slices.ContainsFunc(lines, at(t.Dir)) {
			lines = append(lines, fstab.Mount{Spec: t.Source, Dir: t.Dir, Type: t.Type,
				Options: strings.Split(cmp.Or(t.Options, "defaults"), ",")})
		}
	}
	return lines
}

// at matches the line for a directory.
func at(dir string) func(fstab.Mount) bool {
	return func(m fstab.Mount) bool { return m.Dir == dir }
}

// mountLine runs FstabRole. The line is on its standard input: options may have a password.
func (r *Root) mountLine(ctx context.Context, m fstab.Mount) error {
	line, err := json.Marshal(m)
	if err != nil {
		return err
	}
	users, err := r.openOfUsers(ctx, "ns/mnt")
	if err != nil {
		return err
	}
	defer func() { _ = users.Close() }()
	ctx, cancel := context.WithTimeout(ctx, lineTime)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/proc/self/exe", FstabRole)
	cmd.Args[0], cmd.Stdin, cmd.ExtraFiles, cmd.WaitDelay = "ssi", bytes.NewReader(line), []*os.File{users}, tryTime
	out, err := cmd.CombinedOutput()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) { // the server of a FUSE file system stays
		return nil
	}
	said, _, _ := strings.Cut(string(out), "\n")
	if m.Line == 0 {
		return fmt.Errorf("[[storage]]: %.300s (%w)", said, err)
	}
	return fmt.Errorf("/etc/fstab:%d: %.300s (%w)", m.Line, said, err)
}

// RunFstab is FstabRole. Descriptor 3 is the mount namespace of people.
func RunFstab() error {
	if err := enterUsers(); err != nil {
		return err
	}
	var m fstab.Mount
	if err := json.NewDecoder(os.Stdin).Decode(&m); err != nil {
		return err
	}
	// They read the line from a table of its own, by which a password is in no list of processes.
	const script = `PATH=/usr/sbin:/usr/bin:/sbin:/bin
if [ "$1" = swap ]; then LIBMOUNT_FSTAB=$4 exec swapon -a; fi
if [ "$2" != 0 ]; then FSTAB_FILE=$4 fsck -T -a -M "$3" >/dev/null || [ $? = 1 ] || exit; fi
mkdir -p "$3" && exec mount --fstab "$4" --target "$3"`
	table, err := os.CreateTemp("/run/ssi", "fstab-")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(table.Name()) }()
	// else a missing disk is a success
	m.Options = slices.DeleteFunc(m.Options, func(o string) bool { return o == "nofail" })
	_, err = fmt.Fprintln(table, m)
	if err = errors.Join(err, table.Close()); err != nil {
		return err
	}
	cmd := exec.Command("/bin/sh", "-c", script, "sh", m.Type, strconv.Itoa(m.Pass), m.Dir, table.Name())
	cmd.Stderr = os.Stderr
	return cmd.Run()
}

// hasMoved reports whether a line of fstab(5) must be left alone, for another node or the mover has its disk.
func (r *Root) hasMoved(ctx context.Context, dir string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	view, err := r.Cluster.Registry().View(ctx)
	if err != nil {
		return false, err
	}
	all, _, err := mountsIn(view)
	return slices.ContainsFunc(all, func(m api.MountInfo) bool { return m.Dir == dir && m.Shared.UUID != "" }), err
}

// localDirs is where mounts have fstab.OptionLocal: by these lines, or by mount(8), which notes that beside /proc.
func localDirs(lines []fstab.Mount) []string {
	b, _ := os.ReadFile(optionsFile) // none: no mount has such options
	dirs := markedLocal(string(b))
	for _, m := range lines {
		if m.Has(fstab.OptionLocal) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}

// markedLocal reads optionsFile: lines of NAME=VALUE, as libmount writes them.
func markedLocal(text string) (dirs []string) {
	for line := range strings.Lines(text) {
		var dir string
		var local bool
		for _, f := range strings.Fields(line) {
			name, value, _ := strings.Cut(f, "=")
			switch name {
			case "TARGET":
				dir = proc.Unescape(value)
			case "OPTS":
				local = slices.Contains(strings.Split(value, ","), fstab.OptionLocal)
			}
		}
		if local {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}
