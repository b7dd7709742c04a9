package blockdev

import (
	"fmt"
	"os"
	"strings"
	"time"
)

// UdevDir is where udev(7) keeps its socket and what it knows about devices.
const UdevDir = "/run/udev"

// udevTimeout is how long udev may take for a new device; see event_timeout in udev.conf(5).
const udevTimeout = 3 * time.Minute

// AwaitsMultipath reports whether the device is a path that multipathd is going to put into a map, or may be one
// because udev has yet to examine it. A file system on such a device would keep it out of the map. created is when the
// device appeared.
func (d Dir) AwaitsMultipath(udevDir string, created, now time.Time) bool {
	disk := d.whole()
	if _, err := os.Stat(udevDir + "/control"); err != nil || disk.attribute("device/wwid") == "" {
		return false
	}
	known, err := os.ReadFile(fmt.Sprintf("%s/data/b%s", udevDir, disk.attribute("dev")))
	if err != nil {
		return now.Sub(created) < udevTimeout
	}
	return strings.Contains(string(known), "E:DM_MULTIPATH_DEVICE_PATH=1\n")
}
