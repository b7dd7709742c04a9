// Package loader provides the files that a machine boots from. It finds installed boot loaders, verifies kernels and
// initramfs images before they are offered, generates scripts, kernel command lines and unified kernel images, and
// collects them by name in a Tree.
//
// ssi bundles no third-party boot code: iPXE, PXELINUX, shim, GRUB and the systemd stub are read at run time from
// their Debian packages (Find).
//
// A Tree is immutable. A requested name is looked up byte for byte in a map and is never used as a file system path.
// An entry refers to a host file, which is read in full, verified and hashed (SHA-256) when the entry is created. If
// the file changes later, the entry fails with ErrChanged, so a kernel that an upgrade replaced or truncated is
// never served. A file that another node has verified is recognised by its SHA-256 (Known). An atomic pointer
// (Shelf) holds the current Tree.
//
// The package has no goroutines and no locks, and is safe for concurrent use. Limits: MaxEntries names of MaxName
// bytes, MaxImage bytes per file, MaxUnpacked bytes per unpacked initramfs, MaxCmdline bytes per command line, and
// MaxSections sections per unified kernel image.
//
// The package must never put a secret in a Tree, which anyone on the network can read, or offer an unverified file.
package loader
