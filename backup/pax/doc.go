// Package pax writes, reads and extracts POSIX pax archives with the GNU tar extensions for extended attributes
// (SCHILY.xattr, which covers ACLs and capabilities) and sparse files (GNU.sparse, version 0.1).
//
// Package archive/tar parses the headers. It cannot write holes and reads them as zeros, so this package writes
// headers and reads file data itself. Owners are numeric. Access times, chattr(1) flags and sockets are not stored.
//
// There are no goroutines and no locks. Limits: MaxPath, MaxExtents, and maxRecords bytes per header. A Target keeps
// a record of every directory until Finish.
//
// The package must never follow a symbolic link, write outside a Target, or replace a file in a Target.
package pax
