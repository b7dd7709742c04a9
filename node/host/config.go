package host

import (
	"log/slog"
	"os"
	"strings"

	"ssi/init/boot"
	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// NodeName is the configured name, or the host name. A machine that was given
// neither is named after the interface it booted from.
func NodeName(cfg config.Config) (string, error) {
	if cfg.Name != "" {
		return cfg.Name, nil
	}
	name, err := os.Hostname()
	if err == nil && (config.CheckName(name) != nil || name == "localhost") {
		for _, i := range cfg.Interfaces {
			if i.MAC != "" {
				return "m" + strings.ReplaceAll(i.MAC, ":", ""), nil
			}
		}
	}
	return name, err
}

// KernelParams are the words of the kernel command line.
func KernelParams() []string {
	b, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		return nil
	}
	return config.Words(string(b))
}

// BootedFrom is the URL of the node that booted this machine, or "".
func BootedFrom(words []string) string { return strings.TrimSuffix(Param(words, clusterParam), "/") }

// Param returns the last value of a kernel parameter, or "".
func Param(words []string, key string) (value string) {
	for _, word := range words {
		if v, ok := strings.CutPrefix(word, key+"="); ok {
			value = v
		}
	}
	return value
}

// Owned reports whether ssi is the init of this machine, so that its
// devices, network and clock are ours: PID 1 of the first PID namespace runs this binary.
func Owned() bool {
	if !sys.FirstPIDNamespace() {
		return keeper.OnMachine() // in its world
	}
	return keeper.Runs(1, "/proc/self/exe") ||
		os.Getenv(boot.KmsgEnv) != "" // which only such a PID 1 sets: its file may have been replaced
}

// Log is the log of a role: where ssi is the init of the machine the kernel's,
// else standard error. news are messages that the console shows too, as it does
// warnings and errors.
func Log(role, level string, news ...string) *slog.Logger {
	var l slog.Level
	if err := l.UnmarshalText([]byte(level)); err != nil {
		l = slog.LevelInfo // config has checked it; a role without configuration logs plainly
	}
	return boot.RoleLog(role, l, news...)
}

// ConsoleNews are the messages of the node daemon that who stands at the console
// waits for.
func ConsoleNews() []string {
	return []string{"admission", "a machine is admitted", "joined", "serving", "transition", "leader elected",
		"booting machines", "copying the root"}
}

// worldMark is how the role boot tells process 1 that there is to be a world.
const worldMark = keeper.RunDir + "/world-wanted"

// WorldWanted tells process 1 whether the services of the distribution are to run. That of a machine reads no
// configuration.
func WorldWanted() bool {
	if sys.FirstPIDNamespace() {
		_, err := os.Stat(worldMark)
		return err == nil
	}
	s, err := LoadSettings() // the node daemon says what is wrong
	return err == nil && s.File.Machine.Services
}
