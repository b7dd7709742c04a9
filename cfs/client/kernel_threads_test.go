package client

import (
	"strings"
	"testing"
)

func TestStackChangesFile(t *testing.T) {
	for frames, want := range map[string]bool{
		"request_wait_answer fuse_do_setattr fuse_setattr notify_change":               true,
		"request_wait_answer fuse_direct_io fuse_file_write_iter vfs_write":            true,
		"folio_wait_bit_common filemap_fault fuse_direct_io fuse_file_write_iter":      true,
		"fuse_file_write_iter backing_file_write_iter fuse_passthrough_write_iter":     true,
		"fuse_file_write_iter vfs_write":                                               false,
		"fuse_dio_lock fuse_file_write_iter vfs_write":                                 false,
		"rwsem_down_write_slowpath fuse_file_write_iter vfs_write":                     false,
		"fuse_passthrough_splice_write do_splice":                                      false,
		"fuse_file_fallocate vfs_fallocate":                                            false,
		"fuse_reverse_inval_entry fuse_notify fuse_dev_do_write fuse_dev_write writev": false,
		"pipe_write vfs_write": false,
	} {
		stack := kernelStack("[<0>] " + strings.ReplaceAll(frames, " ", "+0x3e/0x220\n[<0>] ") + "+0x1/0x2\n")
		if got := stack.changesFile(false); got != want {
			t.Errorf("changesFile of %s = %v, want %v", frames, got, want)
		}
	}
	if !kernelStack("[<0>] fuse_file_write_iter+0x1/0x2\n").changesFile(true) {
		t.Error("a preempted writer does not count as changing the file")
	}
}
