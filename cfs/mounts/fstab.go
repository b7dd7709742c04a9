package mounts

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

	"ssi/cfs/internal/catalog"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/fstab"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/whole"
)

const (
	// FstabRole is the subprocess that mounts one fstab line with the programs of the shared root. If the node daemon
	// started them directly, an absent server would block all its threads. It also executes guarded unmounts.
	FstabRole = "fstab"
	// fstabMark exists once this machine has mounted its lines, so that a restarted daemon does not undo later
	// unmounts.
	fstabMark    = "/run/ssi/fstab-mounted"
	fstabTimeout = time.Hour // long enough for fsck of a large disk
)

// optionsFile is where mount(8) records user-space options such as fstab.OptionLocal.
const optionsFile = "/run/mount/utab"

// Fstab reads and mounts this node's lines of the shared /etc/fstab.
type Fstab struct {
	Cluster *cluster.Cluster
	Users   *Namespace
}

// linesOf returns the lines of a shared fstab that node n mounts. The remaining lines belong to other nodes or to the
// machine that owns the root.
func linesOf(text string, n id.Node) ([]fstab.Mount, error) {
	all, errs := fstab.Parse(text)
	return slices.DeleteFunc(fstab.Order(fstab.For(all, n)), func(m fstab.Mount) bool {
		return m.Node() == 0 && !m.Remote() && !m.Has(fstab.OptionLocal)
	}), errors.Join(errs...)
}

var errNoFstab = errors.New("cannot read /etc/fstab")

// Lines returns the lines that this node mounts, including external [[storage]] tables.
func (ft *Fstab) Lines(ctx context.Context) (lines []fstab.Mount, err error) {
	var text []byte
	err = ft.Users.Do(ctx, func() (err error) {
		text, err = whole.Read("/etc/fstab", fstab.MaxSize)
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %w", errNoFstab, err)
	}
	lines, err = linesOf(string(text), ft.Cluster.Self())
	root, _ := catalog.ReadRoot(ft.Cluster.Registry().Stale()) // the enforcer reports errors
	return withExternal(lines, root.Storage), err
}

// withExternal appends a line without a line number for each external table. An fstab line for the same directory
// takes precedence.
func withExternal(lines []fstab.Mount, tables []api.Storage) []fstab.Mount {
	for _, t := range tables {
		if t.Kind == api.StorageExternal && !slices.ContainsFunc(lines, LineAt(t.Dir)) {
			lines = append(lines, fstab.Mount{Spec: t.Source, Dir: t.Dir, Type: t.Type,
				Options: strings.Split(cmp.Or(t.Options, "defaults"), ",")})
		}
	}
	return lines
}

// LineAt returns a predicate that matches the fstab line for dir.
func LineAt(dir string) func(fstab.Mount) bool {
	return func(m fstab.Mount) bool { return m.Dir == dir }
}

// mount runs FstabRole. It passes the line on standard input, because the options may contain a password.
func (ft *Fstab) mount(ctx context.Context, m fstab.Mount) error {
	line, err := json.Marshal(m)
	if err != nil {
		return err
	}
	users, err := ft.Users.OpenProc(ctx, "ns/mnt")
	if err != nil {
		return err
	}
	defer func() { _ = users.Close() }()
	ctx, cancel := context.WithTimeout(ctx, fstabTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/proc/self/exe", FstabRole)
	cmd.Args[0], cmd.Stdin = "ssi", bytes.NewReader(line)
	cmd.ExtraFiles, cmd.WaitDelay = []*os.File{users}, attemptWait
	out, err := cmd.CombinedOutput()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) { // a FUSE server keeps the output open
		return nil
	}
	message, _, _ := strings.Cut(string(out), "\n")
	if m.Line == 0 {
		return fmt.Errorf("[[storage]]: %.300s (%w)", message, err)
	}
	return fmt.Errorf("/etc/fstab:%d: %.300s (%w)", m.Line, message, err)
}

// RunFstab implements FstabRole. For a mount, descriptor 3 is the users' mount namespace.
func RunFstab() error {
	var input roleInput
	if err := json.NewDecoder(os.Stdin).Decode(&input); err != nil {
		return err
	}
	if input.Unmount != nil {
		return input.Unmount.answer()
	}
	if err := EnterInherited(); err != nil {
		return err
	}
	m := input.Mount
	// The programs read the line from a temporary fstab, which keeps passwords out of the process list.
	const script = `PATH=/usr/sbin:/usr/bin:/sbin:/bin
if [ "$1" = swap ]; then LIBMOUNT_FSTAB=$4 exec swapon -a; fi
if [ "$2" != 0 ]; then FSTAB_FILE=$4 fsck -T -a -M "$3" >/dev/null || [ $? = 1 ] || exit; fi
mkdir -p "$3" && exec mount --fstab "$4" --target "$3"`
	table, err := os.CreateTemp("/run/ssi", "fstab-")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(table.Name()) }()
	// With nofail, mount(8) would report success for a missing disk.
	m.Options = slices.DeleteFunc(m.Options, func(o string) bool { return o == "nofail" })
	_, err = fmt.Fprintln(table, m)
	if err = errors.Join(err, table.Close()); err != nil {
		return err
	}
	cmd := exec.Command("/bin/sh", "-c", script, "sh", m.Type, strconv.Itoa(m.Pass), m.Dir, table.Name())
	cmd.Stderr = os.Stderr
	return cmd.Run()
}

// hasMoved reports whether the disk at dir can change servers. Package storage mounts such a disk, possibly on another
// node, so its fstab line must be skipped.
func (ft *Fstab) hasMoved(ctx context.Context, dir string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, catalog.Timeout)
	defer cancel()
	view, err := ft.Cluster.Registry().View(ctx)
	if err != nil {
		return false, err
	}
	all, _, err := catalog.ReadMounts(view)
	return slices.ContainsFunc(all, func(m api.MountInfo) bool { return m.Dir == dir && m.Shared.UUID != "" }), err
}

// LocalDirs returns the mount points that have fstab.OptionLocal, in lines or in optionsFile.
func LocalDirs(lines []fstab.Mount) []string {
	b, _ := os.ReadFile(optionsFile) // missing if no mount has such options
	dirs := markedLocal(string(b))
	for _, m := range lines {
		if m.Has(fstab.OptionLocal) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}

// markedLocal returns the local mount points in the text of optionsFile, whose lines consist of NAME=VALUE fields.
func markedLocal(text string) (dirs []string) {
	for line := range strings.Lines(text) {
		var dir string
		var local bool
		for f := range strings.FieldsSeq(line) {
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
