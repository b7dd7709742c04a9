package kmod

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"ssi/internal/testkit"
)

// A name comes without an event of the kernel: when a disk can be read at last, and when it is written to.
func TestLateLinks(t *testing.T) {
	d, b := disks(t), images()
	addDisk(t, d, "nbd1024", 1, b["ext4"], "PARTUUID=ab-01\n")
	addDisk(t, d, "sda1", 2, b["ext4"], "PARTUUID=ab-01\n")
	disk := filepath.Join(d.Dev, "sda1")
	testkit.Must(t, os.Rename(disk, disk+".away"))
	h := &Hotplug{Loader: always(t, &fakeKernel{}), Events: &source{}, Sys: d.Sys, Log: slog.New(slog.DiscardHandler),
		Links: &Links{Disks: d, Foreign: func(name string) bool { return name == "nbd1024" }}}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- h.Run(ctx) }()
	leads := func(link, want string) {
		t.Helper()
		testkit.Eventually(t, link+" leads to "+want, func() bool {
			to, _ := os.Readlink(filepath.Join(d.Dev, "disk", link))
			return to == want
		})
	}
	leads("by-partuuid/ab-01", "../../sda1")
	testkit.Must(t, os.Rename(disk+".away", disk))
	leads("by-label/root", "../../sda1")
	testkit.Must(t, os.WriteFile(disk, b["vfat"], 0))
	leads("by-label/EFI", "../../sda1")
	leads("by-label/root", "")
	cancel()
	testkit.Must(t, <-ended)
}
