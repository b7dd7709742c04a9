package world

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"ssi/internal/keeper"
	"ssi/internal/sys"

	"golang.org/x/sys/unix"
)

const (
	maxInittab = 1 << 16 // bytes
	// respawnTime is the least time between two starts of an entry.
	respawnTime = time.Second
)

// respawned is the commands that an inittab(5) keeps running in its default run level, but for logins on consoles,
// which ssi gives. That of BusyBox names no levels.
func respawned(text string) (commands []string) {
	var entries [][]string // id, levels, action, command
	level := "2"
	for line := range strings.Lines(strings.TrimPrefix(text, "\ufeff")) {
		switch f := strings.SplitN(strings.TrimSpace(line), ":", 4); {
		case len(f) < 4 || strings.HasPrefix(f[0], "#"):
		case f[2] == "initdefault":
			level = f[1]
		case f[2] == "respawn" && !strings.Contains(f[3], "getty") && !strings.HasPrefix(f[3], "-"): // a login shell
			entries = append(entries, f)
		}
	}
	for _, f := range entries {
		if command := strings.TrimPrefix(f[3], "+"); command != "" && (f[1] == "" || strings.Contains(f[1], level)) {
			commands = append(commands, command)
		}
	}
	return commands
}

// respawn keeps commands running, from the calling thread, until the machine ends. It returns only with an error.
func respawn(commands []string) error {
	beOrdinary()
	if err := errors.Join(os.RemoveAll(wrongFile), write(runsFile, "", 0o644)); err != nil {
		return err
	}
	running := make([]unix.PollFd, len(commands)) // pidfds
	for i := range running {
		running[i] = unix.PollFd{Fd: -1, Revents: unix.POLLIN}
	}
	for {
		for i, p := range running {
			if p.Revents == 0 || exists(keeper.EndMark) {
				continue
			}
			_ = unix.Close(int(p.Fd))
			_, pidfd, err := sys.Start(&sys.Program{File: "/bin/sh", Argv: []string{"sh", "-c", "exec " + commands[i]},
				Env: []string{searchPath}, Files: []int{0, 1, 2}, Steps: []sys.Call{{Nr: unix.SYS_SETSID}}})
			if err != nil {
				return fmt.Errorf("/etc/inittab: start /bin/sh: %w", err)
			}
			running[i] = unix.PollFd{Fd: int32(pidfd), Events: unix.POLLIN}
		}
		time.Sleep(respawnTime)
		_, _ = unix.Poll(running, -1)
	}
}
