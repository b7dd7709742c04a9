package upgrade

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/whole"
)

// PreflightRole is the name under which a new program runs Preflight.
const PreflightRole = "preflight"

const (
	stageTime = 10 * time.Minute
	// spare is how many bytes stay free for the log of the consensus.
	spare = 16 << 20
)

// Preflight tells the daemon of another version about this one. unfit is why that could not run on this node.
func Preflight(w io.Writer, version string, unfit error) error {
	said := api.UpgradeStaged{Version: version, Formats: []int{keeper.StateFormat}}
	if unfit != nil {
		said.Error = unfit.Error()
	}
	return json.NewEncoder(w).Encode(said)
}

func (a *Agent) stagedPath() string { return filepath.Join(a.StateDir, "program.new") }

// send serves api.MethodUpgradeStage.
func (a *Agent) send(ctx context.Context, c *api.Call, p api.UpgradeParams) error {
	if !c.Peer.Root() {
		return errno.New(errno.Permission, c.Method, 0, "only root may do this")
	}
	caller, err := c.Upgrade(struct{}{})
	if err != nil {
		return err
	}
	if p.Node == a.Cluster.Self() {
		return a.answer(ctx, caller, p)
	}
	ctx, cancel := context.WithTimeout(ctx, stageTime)
	defer cancel()
	header, _ := json.Marshal(p) // plain data
	node, err := a.Cluster.Transport().OpenBulk(ctx, p.Node, api.MethodUpgradeStage, header)
	if err != nil {
		return json.NewEncoder(caller).Encode(api.UpgradeStaged{Error: err.Error()})
	}
	context.AfterFunc(ctx, func() { _, _ = node.Close(), caller.Close() })
	if _, err = io.CopyN(node, caller, p.Size); err == nil {
		_, err = io.Copy(caller, node)
	}
	return err
}

func (a *Agent) receive(ctx context.Context, from ics.Remote, header []byte, s ics.Stream) {
	defer func() { _ = s.Close() }()
	var p api.UpgradeParams
	err := json.Unmarshal(header, &p)
	if err == nil {
		err = a.answer(ctx, s, p)
	}
	if err != nil {
		a.Log.Warn("cannot receive the new binary", "op", "upgrade", "peer", from.Node, "err", err)
	}
}

// answer stages the program that comes by conn, and says how that went.
func (a *Agent) answer(ctx context.Context, conn net.Conn, p api.UpgradeParams) error {
	if err := conn.SetDeadline(time.Now().Add(stageTime)); err != nil {
		return err
	}
	file := io.LimitReader(conn, min(p.Size, api.MaxProgram))
	said, err := a.stage(ctx, file, p)
	if err != nil {
		_, _ = io.Copy(io.Discard, file) // the sender listens only afterwards
		said.Error = err.Error()
	}
	return json.NewEncoder(conn).Encode(said)
}

func (a *Agent) stage(ctx context.Context, file io.Reader, p api.UpgradeParams) (said api.UpgradeStaged, err error) {
	if err := a.occupy(); err != nil {
		return said, err
	}
	defer a.busy.Unlock()
	if os.Getenv(keeper.ExeEnv) == "" {
		return said, errors.New("this version of PID 1 cannot be upgraded in place: restart the node once")
	}
	path := a.stagedPath()
	_ = os.Remove(path) // if there is one
	// It is installed as a copy, and after a failure so is the former one.
	if err := cmp.Or(hasRoom(a.StateDir, 2*p.Size), hasRoom(a.installDir(), 2*p.Size)); err != nil {
		return said, err
	}
	err = copyTo(path, file)
	if err == nil && a.sums.of(path) != p.SHA256 {
		err = errors.New("the new binary arrived incomplete")
	}
	if err == nil {
		said, err = preflight(ctx, path)
	}
	if err != nil || p.DryRun {
		_ = os.Remove(path)
	}
	return said, err
}

func hasRoom(dir string, size int64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	} else if st.Flags&unix.ST_RDONLY != 0 {
		return fmt.Errorf("%s is read-only", dir)
	} else if free := int64(st.Bfree) * st.Bsize; st.Blocks > 0 && free < size+spare {
		return fmt.Errorf("%s has %d MiB free, and needs %d", dir, free>>20, (size+spare)>>20)
	}
	return nil
}

// copyTo puts a program at a path, whole or not at all.
func copyTo(path string, program io.Reader) error {
	return whole.Create(path, 0o755, func(f *os.File) error {
		_, err := io.Copy(f, program)
		return err
	})
}

// preflight runs a program as PreflightRole.
func preflight(ctx context.Context, path string) (said api.UpgradeStaged, err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	var out, why bytes.Buffer
	// A child of this daemon, or the server of CFS, may have it open for writing a moment longer.
	for range retry.Until(ctx, 10*time.Millisecond, time.Second) {
		cmd := exec.CommandContext(ctx, path, PreflightRole)
		cmd.Args[0], cmd.Stdout, cmd.Stderr, cmd.WaitDelay = "ssi", &out, &why, time.Second
		if err = sys.RunOrdinary(cmd); !errors.Is(err, unix.ETXTBSY) {
			break
		}
	}
	line, _, _ := strings.Cut(why.String(), "\n")
	switch {
	case err != nil:
		return said, fmt.Errorf("the new binary does not run on the node, or lacks `ssi upgrade`: %w %.200q",
			err, line)
	case json.Unmarshal(out.Bytes(), &said) != nil || said.Version == "":
		return said, errors.New("the program is not ssi")
	case said.Error != "":
		return said, fmt.Errorf("ssi %s would not start: %s", said.Version, said.Error)
	case !slices.Contains(said.Formats, keeper.StateFormat):
		return said, fmt.Errorf("ssi %s cannot take over from this version: upgrade to an intermediate version first",
			said.Version)
	}
	return said, nil
}
