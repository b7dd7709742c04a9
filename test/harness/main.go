package harness

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/vproc/rexec"
)

// binaryEnv passes the path of the binary from Main to Binary.
const binaryEnv = "SSI_TEST_BUILT_BINARY"

// Main is the TestMain of every area. It changes to the directory test, provides the binary under test, runs the
// tests and exits.
func Main(m *testing.M) {
	// Remote commands re-execute their caller, which is this test binary, to forward late output.
	if os.Args[0] == "ssi" && len(os.Args) > 1 && os.Args[1] == rexec.LingerRole {
		os.Exit(rexec.RunLinger(nil))
	}
	status, err := run(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		status = 1
	}
	os.Exit(status)
}

func run(m *testing.M) (status int, err error) {
	if os.Geteuid() != 0 {
		if os.Getenv("CI") != "" {
			return 0, errors.New("the system tests need root, and CI must not skip them")
		}
		fmt.Println("skipped: the tests of the whole system need root: sudo make test")
		return 0, nil
	}
	mod, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		return 0, fmt.Errorf("find the source tree: %w", err)
	}
	if err := os.Chdir(filepath.Join(filepath.Dir(strings.TrimSpace(string(mod))), "test")); err != nil {
		return 0, fmt.Errorf("%w; run the tests inside the source tree", err)
	}
	dir, err := os.MkdirTemp("", "ssi-test")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	binary := filepath.Join(dir, "ssi")
	if err := errors.Join(build(binary), os.Setenv(binaryEnv, binary)); err != nil {
		return 0, err
	}
	// Labs inherit the environment. Tests expect Python's default buffering, and a make that no other has started.
	for _, name := range []string{"PYTHONUNBUFFERED", "MAKEFLAGS", "MAKELEVEL", "MFLAGS"} {
		if err := os.Unsetenv(name); err != nil {
			return 0, err
		}
	}
	return m.Run(), collectHostCoverage()
}

// build copies an up-to-date ssi to binary. All areas build to the same file, so only the first one links it. The
// copy protects running tests from a later build.
func build(binary string) error {
	const dir = "../.build/test"
	shared, cgo := dir+"/ssi", "0"
	args := []string{"build", "-trimpath", "-ldflags", "-s -w -X main.version=" + Version + "A"}
	if testkit.Race {
		args, shared, cgo = append(args, "-race"), shared+"-race", "1"
		// By default, the race detector delays the exit of every command by a second.
		_ = os.Setenv("GORACE", "atexit_sleep_ms=0")
	}
	if os.Getenv(coverEnv) != "" {
		args, shared = append(args, "-cover", "-covermode=atomic", "-tags=labcover"), shared+"-cover"
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	lock, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", dir, err)
	}
	cmd := exec.Command("go", append(args, "-o", shared, "ssi")...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED="+cgo)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build ssi: %w\n%s", err, out)
	}
	return CopyProgram(shared, binary)
}

// Rounds returns how often a test repeats a step: short with -short, as in CI, and otherwise full.
func Rounds(short, full int) int {
	if testing.Short() {
		return short
	}
	return full
}

// Binary returns the path of the binary under test.
func Binary() string { return os.Getenv(binaryEnv) }

// Version is the version of the binary under test, without its last letter. See OtherVersion.
const Version = "under-test-"

// OtherVersion copies the binary under test to dir/letter, with that letter at the end of its version, and adds the
// copy to dir/SHA256SUMS.
func OtherVersion(t *testing.T, dir, letter string) {
	t.Helper()
	b, err := os.ReadFile(Binary())
	testkit.Must(t, err)
	testkit.WriteFile(t, dir+"/"+letter, bytes.ReplaceAll(b, []byte(Version+"A"), []byte(Version+letter)), 0o755)
	HostScript(t, dir, "sha256sum "+letter+" >>SHA256SUMS")
}
