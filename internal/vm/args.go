package vm

import (
	"fmt"
	"strconv"
	"strings"
)

// Emulated is the start of the kernel command line for an emulated CPU:
//   - The timer check panics on a busy host.
//   - With high-resolution timers, the Go runtime's monitor thread wakes after 20 µs, which is less than an emulated
//     context switch takes. It then uses a quarter of each daemon's CPU time.
//   - Cipher self-tests take a quarter of the boot time, and CPU mitigations a twentieth.
//   - QEMU translates a library again for each load address, so programs with random addresses take four times as
//     long to start.
const Emulated = "no_timer_check highres=off mitigations=off norandmaps cryptomgr.notests " +
	"initcall_blacklist=crypto_kdf108_init,jent_mod_init"

// files are the descriptors that QEMU inherits, by their numbers there.
type files struct {
	serial, monitor int
	nics            []int
}

// args is the command line of QEMU for a checked Spec. nvram is the file of the
// firmware's variables, for UEFI.
func (s Spec) args(fw firmware, nvram string, f files) []string {
	machine := "pc,graphics=off"
	switch s.Firmware {
	case SecureBoot: // the firmware protects its variables with system management mode
		machine = "q35,smm=on,graphics=off"
	case ARM64:
		machine = "virt"
	}
	a := []string{
		"-name", s.Name, "-nodefaults", "-no-user-config", "-display", "none", "-vga", "none",
		"-machine", machine + ",accel=tcg", "-cpu", s.CPU,
		"-smp", strconv.Itoa(s.CPUs), "-m", strconv.Itoa(s.Memory),
		"-chardev", fmt.Sprintf("socket,id=s0,fd=%d", f.serial), "-serial", "chardev:s0",
		"-chardev", fmt.Sprintf("socket,id=q0,fd=%d", f.monitor), "-mon", "chardev=q0,mode=control",
		"-device", "virtio-rng-pci",
	}
	if !s.Reboot {
		a = append(a, "-no-reboot")
	}
	if s.Firmware == SecureBoot {
		a = append(a, "-global", "driver=cfi.pflash01,property=secure,value=on")
	}
	if s.Firmware.uefi() {
		a = append(a,
			"-drive", "if=pflash,unit=0,format=raw,readonly=on,file="+option(fw.code),
			"-drive", "if=pflash,unit=1,format=raw,file="+option(nvram))
	}
	if s.Boot == BootKernel {
		a = append(a, "-kernel", s.Kernel)
		if s.Initrd != "" {
			a = append(a, "-initrd", s.Initrd)
		}
		a = append(a, "-append", strings.TrimSpace(Emulated+" "+s.Append))
	} else {
		a = append(a, "-boot", "strict=on,reboot-timeout=2000") // a server tries again, too
	}
	for i, n := range s.NICs {
		device := fmt.Sprintf("%s,id=%s,netdev=n%d,mac=%v", n.Model, nicID(i), i, n.MAC)
		if s.Boot == BootNetwork {
			device += fmt.Sprintf(",bootindex=%d", i+1)
		}
		if s.NoROM || s.Boot == BootKernel {
			device += ",romfile="
		}
		a = append(a, "-netdev", fmt.Sprintf("stream,id=n%d,server=off,addr.type=fd,addr.str=%d", i, f.nics[i]),
			"-device", device)
	}
	for i, d := range s.Disks {
		device := fmt.Sprintf("%s,id=disk%d,drive=d%d", d.Model, i, i)
		if d.Shared {
			device += ",share-rw=on"
		}
		if s.Boot == BootDisk {
			device += fmt.Sprintf(",bootindex=%d", i+1)
		}
		// What was written outlives a power cut of the machine all the same: it is in the memory of this computer.
		a = append(a, "-drive", fmt.Sprintf("if=none,id=d%d,cache=unsafe,format=%s,file=%s", i, d.Format,
			option(d.Path)), "-device", device)
	}
	return append(a, s.Extra...)
}

func nicID(i int) string { return fmt.Sprintf("nic%d", i) }

// option quotes a value within an option of QEMU.
func option(s string) string { return strings.ReplaceAll(s, ",", ",,") }
