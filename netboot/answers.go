package netboot

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"

	"ssi/internal/config"
	"ssi/netboot/dhcp"
	"ssi/netboot/httpboot"
	"ssi/netboot/loader"
	"ssi/netboot/machine"
	"ssi/netboot/tftp"
)

// The names that are made for each machine.
const (
	scriptName = machine.Script
	pxelinux   = "pxelinux.cfg/" // PXELINUX asks for several names below it
)

// term is one time of serving: what to answer, while this node holds init.
type term struct {
	*Service
	settings config.Netboot
	own      netip.Prefix   // of this node, where it boots machines
	server   netip.AddrPort // of HTTP
	boot     loader.Boot    // without what is particular to a machine
	unify    func() error   // makes the unified kernel image; nil if it is there
	release  string         // of the kernel
	previous bool           // the previous kernel is served too
	leads    bool           // it is the leader's, not an offer
	makes    bool           // this node makes the boot files, and those of classes
	// entries are the boot files; after fill they are those of the goroutine that
	// makes more of them.
	entries map[string]loader.Entry
	changed chan error  // a file that is not the one that was checked; it ends the term
	over    atomic.Bool // this node does not hold init any more: it gives out files and scripts, and admits nobody
}

// Lookup is that of dhcp.Machines.
func (t *term) Lookup(q dhcp.Query) dhcp.Machine {
	arch := "amd64"
	if q.Firmware == dhcp.EFIARM64 || q.Firmware == dhcp.HTTPARM64 {
		arch = "arm64"
	}
	answer := t.admission.Ask(machine.MAC(q.MAC), arch)
	m := dhcp.Machine{State: dhcp.Unknown}
	switch {
	case answer.Boot:
		m.State = dhcp.Boot
	case answer.Machine != nil && answer.Machine.Standing == machine.Denied,
		t.settings.Unknown == config.UnknownIgnore:
		return m
	default: // it is booted, so that its console can say that it waits
		m.State = dhcp.Pending
	}
	kind, args := machine.KindAuto, ""
	if d := answer.Machine; d != nil {
		m.Addr = d.Address
		m.Hostname, _, _ = strings.Cut(d.Name, ".")
		kind, args = cmp.Or(d.Boot, kind), d.Args
	}
	m.Bootfile = t.bootfile(q.Firmware, usableKind(kind, t.settings, args))
	return m
}

// usableKind replaces the automatic choice with iPXE where GRUB would fail: it ignores the answer of a DHCP proxy, and
// cannot pass every kernel parameter.
func usableKind(kind machine.Kind, settings config.Netboot, args string) machine.Kind {
	grubFails := settings.Mode == config.ModeProxy || strings.ContainsAny(settings.Cmdline+args, loader.NotForGRUB)
	if kind == machine.KindAuto && grubFails {
		return machine.KindIPXE
	}
	return kind
}

// bootfile is what a firmware is sent, of what there is now.
func (t *term) bootfile(f dhcp.Firmware, kind machine.Kind) string {
	tree := t.shelf.Tree()
	return bootfile(t.server, f, kind, func(name string) bool { _, ok := tree.Lookup(name); return ok })
}

// bootfile is the first that there is of what a firmware can boot; what the operator chose for the machine
// comes first.
func bootfile(server netip.AddrPort, f dhcp.Firmware, kind machine.Kind, has func(name string) bool) string {
	url := "http://" + server.String() + "/"
	var names []string
	switch {
	case f == dhcp.IPXE:
		return url + scriptName
	case f == dhcp.BIOS && kind == machine.KindPXELinux:
		names = []string{loader.LPxelinux, loader.Pxelinux, loader.Undionly}
	case f == dhcp.BIOS:
		names = []string{loader.Undionly, loader.LPxelinux, loader.Pxelinux}
	case f == dhcp.HTTP64, f == dhcp.EFI64 && kind == machine.KindUKI:
		names = []string{ukiName, loader.SNPOnly, loader.IPXE}
	case f == dhcp.EFI64 && kind == machine.KindAuto && has(loader.Shim) && has(loader.GRUB):
		return loader.Shim // DHCP does not tell whether Secure Boot is on, and these work either way
	case f == dhcp.EFI64:
		names = []string{loader.SNPOnly, loader.IPXE, ukiName}
	case f == dhcp.EFIARM64:
		names = []string{loader.SNPOnlyARM}
	}
	i := slices.IndexFunc(names, has)
	switch {
	case i < 0:
		return ""
	case f == dhcp.HTTP64:
		return url + names[i]
	}
	return names[i]
}

// Owner is that of dhcp.Machines.
func (t *term) Owner(addr netip.Addr) (dhcp.MAC, bool) {
	book, err := t.table.Book()
	if err != nil {
		return dhcp.MAC{}, false
	}
	for _, m := range book.Machines() {
		if m.Address == addr {
			return dhcp.MAC(m.ID()), true
		}
	}
	return dhcp.MAC{}, false
}

// of is the boot of one machine: with what the operator added to its kernel's
// command line.
func (t *term) of(ip netip.Addr) loader.Boot {
	boot := t.boot
	mac, err := t.addresses.owner(ip)
	if err != nil {
		return boot
	}
	boot.Cmdline = append(loader.Cmdline(nil), boot.Cmdline...)
	if answer := t.admission.Ask(mac, ""); answer.Boot && answer.Machine != nil {
		if answer.Machine.Name != "" {
			boot.Cmdline = append(boot.Cmdline, loader.Param{Key: "ssi.name", Value: answer.Machine.Name})
		}
		boot.Cmdline = append(boot.Cmdline, params(answer.Machine.KernelArgs())...)
		boot.Initramfs = t.initramfs(answer.Machine.Class)
	}
	if t.previous && t.attempts.begin(mac, t.release) {
		boot.Kernel, boot.Initramfs = previousKernel, previousInitramfs
	}
	return boot
}

// cmdline is what every machine gets; what the operator says stands behind it and
// counts more. The kernel's messages below errors are for its log: a serial line of
// 9600 baud, the default, takes half a minute for them. And it does not test its
// ciphers against known answers (crypto/testmgr.c; with fips=1 it does all the
// same): that takes an emulated processor a second.
func (t *term) cmdline() loader.Cmdline {
	line := loader.Cmdline{{Key: "rdinit", Value: "/sbin/ssi"}, {Key: "panic", Value: "-1"},
		{Key: "loglevel", Value: "4"}, {Key: "cryptomgr.notests"},
		{Key: "ssi.cluster", Value: "http://" + t.server.String()}}
	if t.Services != nil && t.Services() {
		line = append(line, loader.Param{Key: "ssi.services", Value: "true"})
	}
	return line
}

// params takes words of a kernel command line apart.
func params(text string) (list loader.Cmdline) {
	for _, word := range config.Words(text) {
		key, value, _ := strings.Cut(word, "=")
		list = append(list, loader.Param{Key: key, Value: value})
	}
	return list
}

// page answers what is not a file of the tree.
func (t *term) page(ctx context.Context, r httpboot.Request) (httpboot.Response, bool) {
	client := r.Client.Addr().Unmap()
	post := func(f func(context.Context, netip.Addr, []byte) (int, []byte)) (httpboot.Response, bool) {
		if t.over.Load() { // the machine looks for the next one
			return httpboot.Response{Status: http.StatusServiceUnavailable}, true
		}
		if r.Method != http.MethodPost {
			return httpboot.Response{Status: http.StatusMethodNotAllowed}, true
		}
		if mac, err := t.addresses.owner(client); err == nil {
			t.attempts.started(mac)
		}
		status, body := f(ctx, client, r.Body)
		return httpboot.Response{Status: status, Type: "application/json", Body: body}, true
	}
	switch r.Path {
	case scriptName:
		script, err := t.of(client).IPXE()
		if err != nil {
			t.log.Error("boot script", "op", "netboot", "client", client, "err", err)
			return httpboot.Response{Status: http.StatusInternalServerError}, true
		}
		return httpboot.Response{Body: script}, true
	case strings.TrimPrefix(machine.PathAdmit, "/"):
		return post(t.admission.Admit)
	case strings.TrimPrefix(machine.PathProgress, "/"):
		return post(t.admission.Progress)
	}
	return httpboot.Response{}, false
}

// tftpFile answers what PXELINUX and GRUB ask for.
func (t *term) tftpFile(client netip.Addr, name string) (text []byte, ok bool) {
	var err error
	switch client = client.Unmap(); name {
	case pxelinux + "default":
		text, err = t.of(client).PXELINUX()
	case loader.GRUBConfig:
		text, err = t.of(client).GRUB()
	default:
		return nil, false
	}
	if err != nil {
		t.log.Error("boot configuration", "op", "netboot", "client", client, "err", err)
		return nil, false
	}
	return bytes.Clone(text), true
}

// begun notes that a machine was sent what it boots.
func (t *term) begun(ip netip.Addr, name string) {
	mac, err := t.addresses.owner(ip)
	if err != nil {
		t.log.Warn("sent a file to an unknown machine", "op", "netboot", "client", ip,
			"file", name, "err", err)
		return
	}
	t.admission.Booted(mac, ip.Unmap())
	if strings.HasPrefix(strings.TrimLeft(name, "/"), "initrd") {
		t.attempts.loaded(mac)
	}
}

// failed ends the term if a file is not the one that was checked: a package of boot
// loaders was upgraded, or somebody wrote to it.
func (t *term) failed(err error) {
	if errors.Is(err, loader.ErrChanged) {
		t.restart(err)
	}
}

// restart ends the term, so that the next one checks all files.
func (t *term) restart(why error) {
	select {
	case t.changed <- why:
	default: // it is known
	}
}

func (t *term) tftpDone(r tftp.Transfer) {
	level, attrs := t.log.Info, []any{"op", "tftp", "client", r.Client, "file", fmt.Sprintf("%.80q", r.Name), "bytes",
		r.Bytes, "after", r.Duration}
	switch {
	case r.Probe, r.Size == 0 && loader.Optional(r.Name):
		return
	case r.Err != nil:
		level, attrs = t.log.Warn, append(attrs, "err", r.Err)
		t.failed(r.Err)
	case r.Bytes == r.Size:
		t.begun(r.Client.Addr(), r.Name)
	}
	level("sent", attrs...)
}

func (t *term) httpDone(r httpboot.Access) {
	attrs := []any{"op", "http", "client", r.Client, "path", fmt.Sprintf("%.80q", r.Path), "status", r.Status, "bytes",
		r.Bytes, "after", r.Duration}
	if r.Err != nil {
		t.log.Warn("sent", append(attrs, "err", r.Err)...)
		t.failed(r.Err)
		return
	}
	name := strings.TrimPrefix(r.Path, "/")
	if _, ok := t.shelf.Tree().Lookup(name); ok && r.Bytes > 0 && r.Method == http.MethodGet {
		t.begun(r.Client.Addr(), name)
		t.log.Info("sent", attrs...)
		return
	}
	t.log.Debug("sent", attrs...)
}
