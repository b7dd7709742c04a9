package kmod

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// onUSB reports whether a terminal is a serial port on USB.
func onUSB(name string) bool {
	return strings.HasPrefix(name, "ttyUSB") || strings.HasPrefix(name, "ttyACM")
}

// serialLinks is the target of each link of /dev/serial/by-id, named as by udev's 60-serial.rules.
func serialLinks(sys string) map[string]string {
	links := map[string]string{}
	terminals, _ := os.ReadDir(filepath.Join(sys, "class/tty")) // else there are none
	for _, t := range terminals {
		if !onUSB(t.Name()) {
			continue
		}
		dir, err := filepath.EvalSymlinks(filepath.Join(sys, "class/tty", t.Name(), "device"))
		if err != nil { // it has just gone
			continue
		}
		port := usbWord(dir, "port_number")
		if port != "" {
			dir, port = filepath.Dir(dir), "-port"+port
		}
		device := filepath.Dir(dir)
		name := cmp.Or(usbWord(device, "manufacturer"), usbWord(device, "idVendor")) + "_" +
			cmp.Or(usbWord(device, "product"), usbWord(device, "idProduct"))
		if serial := usbWord(device, "serial"); serial != "" {
			name += "_" + serial
		}
		name = "usb-" + name + "-if" + usbWord(dir, "bInterfaceNumber") + port
		if _, taken := links[name]; !taken && len(name) <= 255 {
			links[name] = "../../" + t.Name()
		}
	}
	return links
}

// usbWord is what a device says of itself, as a part of a name.
func usbWord(dir, attribute string) string {
	b, _ := os.ReadFile(filepath.Join(dir, attribute)) // not all have all
	return regexp.MustCompile(`\s+|[^0-9A-Za-z#+.:=@_-]`).ReplaceAllString(strings.TrimSpace(string(b)), "_")
}
