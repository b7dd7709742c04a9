// Package loadlist determines which processes load levelling may place and migrate: processes running a program listed
// in /cluster/etc/loadlevellist or /etc/ssi/loadlevellist, and descendants of bash-ll.
//
//	parse.go     the file format
//	list.go      the listed programs; List.Registered
//	watcher.go   keeps the list up to date
//	shell.go     the mark that descendants of bash-ll inherit
//	names.go     arguments that tie a command to its node: Names, Tied
//
// A program is identified by its file, regardless of the name used to execute it. Paths are resolved in the users'
// root, which may differ from this process's root.
//
// A List is immutable, and there are no locks. Watcher.Run starts one goroutine, and does not wait for it if the root
// file system hangs.
//
// The file may contain MaxSize bytes and maxPrograms programs. At most maxProblems problems are reported. A command
// may name maxNames paths.
//
// The package must never block a caller of Watcher.List, or discard a file's valid lines because of an invalid line.
package loadlist
