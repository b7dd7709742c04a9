package boot

import (
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// FindWatchdog returns the first watchdog device that can reset the machine, or "".
func FindWatchdog() string { return findWatchdog(os.DirFS("/")) }

func findWatchdog(root fs.FS) string {
	devices, _ := fs.Glob(root, "dev/watchdog[0-9]*") // the pattern is valid
	for _, device := range devices {
		// Opening the device to ask would start it. A kernel without this file is trusted.
		text, _ := fs.ReadFile(root, path.Join("sys/class/watchdog", path.Base(device), "options"))
		if options, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 0, 32); options&unix.WDIOF_ALARMONLY == 0 {
			return "/" + device
		}
	}
	if _, err := fs.Stat(root, "dev/watchdog"); err == nil && len(devices) == 0 { // an old driver has only this name
		return "/dev/watchdog"
	}
	return ""
}
