// Package bootdisk copies the newest kernel of the shared root to the disk that a machine boots from, and selects it
// in the boot menu. The disk holds another installation of the distribution, whose kernel hooks build the initramfs.
//
// Disk.Update compares the two and removes the difference, so a machine that was down needs no history. It records
// each change before making it, and can be interrupted at any point. The menu names a kernel only when all its files
// are on the disk. GRUB tries a new kernel once, and starts the previous one until Update has run under the new one.
//
// NextBoot reads the menu, for a reboot by kexec.
//
// There are no goroutines. flock(2) prevents concurrent runs, and is inherited by the hooks. The disk holds at most
// three copies, besides one in progress and a pinned one.
//
// The package must never remove the running kernel, or one that it did not copy.
package bootdisk
