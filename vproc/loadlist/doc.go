// Package loadlist knows which processes load levelling may place and move: those of the programs in
// /cluster/etc/loadlevellist or /etc/ssi/loadlevellist, and the descendants of bash-ll.
//
//	parse.go     the file
//	list.go      its programs; List.Registered
//	watcher.go   keeps the list up to date
//	shell.go     the mark that descendants of bash-ll inherit
//	names.go     what the words of a command tie it to: Names, Tied
//
// A program is a file, under whatever name it is executed. Paths are those of users, whose root need not be that of
// this process.
//
// A List does not change, and there are no locks. Watcher.Run has one goroutine, which it does not wait for while
// the root file system hangs.
//
// Limits: MaxSize bytes and maxPrograms programs in the file, maxProblems lines about it; maxNames of a command.
//
// It must never keep a caller of Watcher.List waiting, or lose the good lines of a file for a bad one.
package loadlist
