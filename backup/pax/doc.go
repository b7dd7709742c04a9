// Package pax writes, reads and extracts archives in the pax format of POSIX, as GNU tar has extended it: with
// extended attributes (SCHILY.xattr, which covers ACLs and capabilities) and holes (GNU.sparse, version 0.1).
//
// Package archive/tar parses the headers. It cannot write holes and reads them as zeros, so headers are written, and
// data are read, here. Owners are numbers. There is no atime, no flag of chattr(1) and no socket.
//
// It has no goroutine and no lock. Limits: MaxPath, MaxExtents, and maxRecords bytes of a header. A Target remembers
// each directory until Finish.
//
// It must never follow a symbolic link, write outside of a Target, or replace a file there.
package pax
