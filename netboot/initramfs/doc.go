// Package initramfs builds a machine's initial root file system. It contains the ssi binary as /init, the kernel
// modules for the machine's hardware class with their index, programs with their shared libraries, and other files.
//
// Build atomically writes a compressed cpio archive in newc format (see the kernel's
// Documentation/driver-api/early-userspace/buffer-format.rst). The output is reproducible: entries are sorted,
// timestamps are 0, and root owns everything. KernelImage checks that a kernel is complete and returns its version.
//
// The table in classes.go lists the modules of each class. Every machine also gets the modules that ssi needs and
// the most common network drivers, so a machine with the wrong class can still report the problem.
//
// The package has no state and no goroutines. It holds in memory one uncompressed module (at most kmod.MaxModule
// bytes), all entry names, and the compressor's 8 MiB window. Limits: MaxEntries entries and MaxFileSize bytes per
// file. It must never run a program that it packs, or write anything but its output.
package initramfs
