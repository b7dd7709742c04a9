// Package kmod finds and loads kernel modules, and finds disks, on a machine without udev and modprobe.
//
// An Index describes the modules of one kernel (/lib/modules/VERSION). It is read from depmod's text files or, if
// they are missing, from each module's .modinfo section. It resolves a name or alias to modules in load order, and
// can write the same text files for a subset. Rules holds the module settings from modprobe.d and the kernel command
// line. A Loader loads modules into the kernel. Coldplug loads the modules for devices already present, either all
// or only the Urgent ones. Hotplug loads the modules for new devices, and later for all devices. Disks probes block
// devices for file system labels and UUIDs, waits for a given device, and maintains the links in /dev/disk.
//
// Index, Rules, ParseEvent, ProbeFS and the planning step of Links are pure. Index and Rules are immutable and may
// be shared. Loader.mu is held during one load. Scan starts one goroutine per CPU and waits for them; Hotplug.Run
// starts two, for the socket and for inotify.
//
// Limits: MaxFile bytes per index file, MaxModule bytes per module, MaxModules modules, maxEvent bytes per event,
// and maxQueue queued events (overflow triggers a full rescan). Reading an unresponsive disk blocks until the kernel
// gives up.
//
// The formats are defined by depmod(8), modules.dep(5), modprobe.d(5), and the kernel's scripts/mod/modpost.c,
// lib/kobject_uevent.c and superblock headers. A broken file or device is only reported. The package must never
// panic, abort a boot, run a command from modprobe.d, or write to a disk.
package kmod
