package loader

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"
)

// Firmware is what a machine starts with before any boot loader.
type Firmware int

// The kinds of firmware.
const (
	BIOS Firmware = iota + 1
	UEFIx64
	UEFIarm64
)

// String is the name for people.
func (f Firmware) String() string {
	switch f {
	case BIOS:
		return "BIOS"
	case UEFIx64:
		return "UEFI x64"
	case UEFIarm64:
		return "UEFI arm64"
	}
	return "unknown firmware"
}

// The names under which boot loaders are found and offered.
const (
	Undionly   = "undionly.kpxe"      // iPXE on the firmware's network driver
	SNPOnly    = "snponly.efi"        // the same for UEFI
	IPXE       = "ipxe.efi"           // iPXE with drivers of its own
	SNPOnlyARM = "snponly-arm64.efi"  //
	Pxelinux   = "pxelinux.0"         // without iPXE, by TFTP
	LPxelinux  = "lpxelinux.0"        // the same with HTTP
	Ldlinux    = "ldlinux.c32"        // its second half
	StubX64    = "linuxx64.efi.stub"  // for unified kernel images; not for booting from
	StubARM64  = "linuxaa64.efi.stub" //
	Shim       = "shimx64.efi"        // signed for Secure Boot; it fetches GRUB by this name
	GRUB       = "grubx64.efi"        // signed by the distribution, as its kernels are
)

// Loader is a boot loader, or a part of one.
type Loader struct {
	Name     string // in the Tree and in DHCP; one of the constants
	Firmware Firmware
	Path     string // of the file found
}

// Find looks for the boot loaders below root ("/" for this machine), where Debian 12 and 13 have them. None of
// them is needed by all machines: what is missing or damaged matters only to machines of that firmware.
func Find(root string) (found []Loader) {
	for _, l := range []Loader{
		{Undionly, BIOS, "usr/lib/ipxe/undionly.kpxe"},
		{SNPOnly, UEFIx64, "usr/lib/ipxe/snponly.efi"},
		{IPXE, UEFIx64, "usr/lib/ipxe/ipxe.efi"},
		{IPXE, UEFIx64, "boot/ipxe.efi"},
		{SNPOnlyARM, UEFIarm64, "usr/lib/ipxe/snponly-arm64.efi"},
		{SNPOnlyARM, UEFIarm64, "usr/lib/ipxe/ipxe-arm64.efi"},
		{SNPOnlyARM, UEFIarm64, "usr/lib/ipxe/arm64-efi/snponly.efi"},
		{Shim, UEFIx64, ShimPath},
		{GRUB, UEFIx64, GRUBPath},
		{Pxelinux, BIOS, "usr/lib/PXELINUX/pxelinux.0"},
		{LPxelinux, BIOS, "usr/lib/PXELINUX/lpxelinux.0"},
		{Ldlinux, BIOS, "usr/lib/syslinux/modules/bios/ldlinux.c32"},
		{StubX64, UEFIx64, "usr/lib/systemd/boot/efi/linuxx64.efi.stub"},
		{StubARM64, UEFIarm64, "usr/lib/systemd/boot/efi/linuxaa64.efi.stub"},
	} {
		l.Path = filepath.Join(root, l.Path)
		if !slices.ContainsFunc(found, func(f Loader) bool { return f.Name == l.Name }) && usable(l) == nil {
			found = append(found, l)
		}
	}
	return found
}

// Entry reads the boot loader for a Tree.
func (l Loader) Entry() (Entry, error) { return File(l.Path, LoaderCheck(l.Firmware)) }

func usable(l Loader) error {
	f, err := open(l.Path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	e, err := identify(f)
	if err != nil {
		return err
	}
	return LoaderCheck(l.Firmware)(f, e.size)
}

// LoaderCheck checks a boot loader for a firmware: EFI programs by their
// headers and sections, those of the BIOS, which have no header, by size.
func LoaderCheck(f Firmware) Check {
	return func(r io.ReaderAt, size int64) error {
		switch f {
		case UEFIx64, UEFIarm64:
			return checkEFI(r, size, f)
		}
		// The smallest part of PXELINUX has 26 KB. Loaders must fit below 640 KB.
		if size < 16<<10 || size > 640<<10 {
			return fmt.Errorf("invalid size for a BIOS boot loader: %d bytes", size)
		}
		return nil
	}
}
