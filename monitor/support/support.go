// Package support collects a node's diagnostic data for `ssi support`.
//
// It reads only a fixed list of sources, which excludes files in the state directory, environments, process command
// lines and registry values. Text that might still contain a secret, such as mount options and logs, is filtered by
// Redact.
//
// The package has no goroutines and no state. It keeps the last maxText bytes of each source and runs each program
// for at most runTime. Collection must never fail: an unreadable source is replaced by its error message.
package support

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"time"

	"github.com/BurntSushi/toml"
	"golang.org/x/sys/unix"

	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

const (
	maxText = 512 << 10
	runTime = 4 * time.Second
)

// Collect is the texts of this machine and this process, by their names.
func Collect(ctx context.Context, load func() (config.Config, error)) map[string]string {
	files := map[string]string{}
	put := func(name string) func([]byte, error) {
		return func(b []byte, err error) {
			if len(b) > maxText { // at a line, or half of a secret would not be known as one
				_, b, _ = bytes.Cut(b[len(b)-maxText:], []byte("\n"))
			}
			if err != nil {
				b = fmt.Appendln(b, err)
			}
			files[name] = Redact(string(b))
		}
	}
	if cfg, err := load(); err != nil {
		put("ssi.toml")(nil, err)
	} else {
		put("ssi.toml")(toml.Marshal(cfg)) // without comments, where people keep anything
	}
	for _, name := range []string{"version", "cmdline", "meminfo", "loadavg", "diskstats", "self/mountinfo", "net/dev",
		"net/route", "drbd"} {
		put("proc-" + strings.ReplaceAll(name, "/", "-"))(os.ReadFile("/proc/" + name))
	}
	put("os-release")(os.ReadFile("/etc/os-release"))
	put("processes")(processes())
	put("doctor")(run(ctx, keeper.Exe(), "doctor"))
	put("journal")(run(ctx, "journalctl", "--unit=ssi", "--lines=3000", "--output=short-iso", "--no-pager"))
	buf := make([]byte, maxText)
	put("goroutines")(withoutArguments(buf[:runtime.Stack(buf, true)]), nil)
	if keeper.OnMachine() { // else it is that of a host
		n, err := unix.Klogctl(unix.SYSLOG_ACTION_READ_ALL, buf)
		put("dmesg")(buf[:max(n, 0)], err)
	}
	return files
}

// withoutArguments takes the values out of stack traces: they may be parts of keys.
func withoutArguments(stacks []byte) []byte {
	return regexp.MustCompile(`(?m)\([^()\n]*\)$`).ReplaceAll(stacks, nil)
}

// processes is proc_pid_stat(5) of each, and where it sleeps.
func processes() (text []byte, err error) {
	pids, err := proc.Numbers("/proc")
	for _, pid := range pids {
		if stat, err := proc.File(pid, "stat"); err == nil {
			wchan, _ := proc.File(pid, "wchan") // it has ended
			const fields = 24                   // up to rss: addresses follow
			words := bytes.Fields(stat)
			text = fmt.Appendf(text, "%s %s\n", bytes.Join(words[:min(len(words), fields)], []byte(" ")), wchan)
		}
	}
	return text, err
}

func run(ctx context.Context, program string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, runTime)
	defer cancel()
	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &out, time.Second
	err := sys.RunOrdinary(cmd)
	return out.Bytes(), err
}

// Redact takes out of a text what looks like a secret: private keys, tokens of ssi, passwords in URLs, and the values
// of options whose names suggest one, with all up to the next blank.
func Redact(text string) string {
	const word = `(?:[^\s"\\]|\\[^"])` // which leaves the strings of JSON and TOML whole
	for _, pattern := range []string{
		`(?s)(-----BEGIN [A-Z ]*PRIVATE KEY-----).*?(-----END|$)`,
		`(ssi1-)[\w-]{16,}()`,
		`(://[^\s/:@"]*:)[^\s/"]*(@)`,
		`(?i)((?:pass|pwd|secret|token|key|cred)[\w.-]*=)(?:\\"[^"\n]*"|"[^"\n]*"|'[^'"\n]*'|` + word + `+)()`,
		`((?:user|username)=[^\s,%"]*%|Bearer |=iscsi:)` + word + `+()`, // mount.cifs(8), HTTP, dracut
	} {
		text = regexp.MustCompile(pattern).ReplaceAllString(text, "${1}REDACTED${2}")
	}
	return text
}
