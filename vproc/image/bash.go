package image

import (
	"os"
	"path/filepath"
	"strings"

	"ssi/internal/proc"
)

// isBashOnStdin reports whether a process is a bash that takes its commands from standard input. If that is a file,
// bash reads ahead, and seeks back before each command without checking for an error. It must therefore not lose
// lseek(2), or it skips a part of its script.
func isBashOnStdin(pid int) bool {
	exe, _ := os.Readlink(pathOf(pid, "exe")) // fails only if the process was killed
	if filepath.Base(strings.TrimSuffix(exe, " (deleted)")) != "bash" {
		return false
	}
	cmdline, _ := proc.File(pid, "cmdline")
	return bashReadsStdin(strings.Split(strings.TrimSuffix(string(cmdline), "\x00"), "\x00")[1:])
}

// bashReadsStdin parses the arguments of bash(1).
func bashReadsStdin(args []string) bool {
	letters := ""
	for len(args) > 0 && (strings.HasPrefix(args[0], "-") || strings.HasPrefix(args[0], "+")) {
		option, values := args[0], 0
		if args = args[1:]; option == "-" || option == "--" {
			break
		} else if option == "--rcfile" || option == "--init-file" {
			values = 1
		} else if !strings.HasPrefix(option, "--") {
			letters += option
			values = strings.Count(strings.ToLower(option), "o")
		}
		args = args[min(values, len(args)):]
	}
	return !strings.Contains(letters, "c") && (strings.Contains(letters, "s") || len(args) == 0)
}
