package kmod

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/testkit"
)

func TestSerialLinks(t *testing.T) {
	sys := t.TempDir()
	for path, text := range map[string]string{
		"1-1/manufacturer": "FTDI", "1-1/product": "FT232R USB UART", "1-1/serial": "A5/../X",
		"1-1/1-1:1.0/bInterfaceNumber": "00", "1-1/1-1:1.0/ttyUSB0/port_number": "0",
		"1-2/idVendor": "2341", "1-2/idProduct": "0043", "1-2/1-2:1.2/bInterfaceNumber": "02",
	} {
		testkit.Must(t, os.MkdirAll(filepath.Dir(filepath.Join(sys, path)), 0o755))
		testkit.Must(t, os.WriteFile(filepath.Join(sys, path), []byte(text+"\n"), 0o644))
	}
	for name, device := range map[string]string{"ttyUSB0": "1-1/1-1:1.0/ttyUSB0", "ttyACM0": "1-2/1-2:1.2",
		"ttyUSB1": "gone", "ttyS0": "1-2/1-2:1.2"} {
		testkit.Must(t, os.MkdirAll(filepath.Join(sys, "class/tty", name), 0o755))
		testkit.Must(t, os.Symlink(filepath.Join(sys, device), filepath.Join(sys, "class/tty", name, "device")))
	}
	want := map[string]string{"usb-FTDI_FT232R_USB_UART_A5_.._X-if00-port0": "../../ttyUSB0",
		"usb-2341_0043-if02": "../../ttyACM0"}
	if diff := cmp.Diff(want, serialLinks(sys)); diff != "" {
		t.Error(diff)
	}
}
