#include "textflag.h"

// The parameters; see Trampoline.Program.
#define OWN_FD 0(R12)
#define DIRECTORY 8(R12)
#define CANDIDATES 16(R12)
#define SHELL 24(R12)
#define REPORT_FD 32(R12)
#define REPORT_TAG 40(R12)
#define CHDIR_REPORT 48(R12)
#define EXEC_REPORT 64(R12)

#define SYS(nr) MOVL $nr, AX; SYSCALL
#define SYS3(nr, a, b, c) MOVQ a, DI; MOVQ b, SI; MOVQ c, DX; SYS(nr)
#define FLOCK(operation) SYS3(73, OWN_FD, operation, $0)
#define LSEEK(offset, whence) SYS3(8, OWN_FD, offset, whence)

// The whole program of a Trampoline; it uses nothing of Go. BX points to argv, R12 to the parameters, R13 to the
// environment and R14 to the current candidate. R15 is the negative errno to report, and R9 the exit status.
TEXT ·trampoline(SB), NOSPLIT|NOFRAME, $0
	MOVQ $0x10000400, R12
	MOVQ SP, BX
	MOVQ 0(BX), AX
	ADDQ $8, BX
	LEAQ 8(BX)(AX*8), R13
	MOVQ $126, R9

	FLOCK($1)                // LOCK_SH
	MOVQ AX, R15
	LSEEK($0, $1)            // SEEK_CUR
	ORQ  R15, AX
	JNE  exit
	LSEEK($0x100, $0)        // TrampolineStarted
	FLOCK($8)                // LOCK_UN
	SYS3(72, OWN_FD, $2, $1) // fcntl(F_SETFD, FD_CLOEXEC)

	MOVQ  DIRECTORY, DI
	SYS(80)          // chdir
	MOVQ  AX, R15
	MOVQ  $0x200, R8 // TrampolineChdirFailed
	LEAQ  CHDIR_REPORT, R14
	TESTQ AX, AX
	JNE   report

	MOVQ $-2, R15 // ENOENT
	MOVQ CANDIDATES, R14

try:
	CMPQ 0(R14), $0
	JEQ  failed
	LEAQ 8(BX), R8
	SYS3(59, 0(R14), R8, R13) // execve
	CMPQ AX, $-8              // ENOEXEC
	JNE  judge
	CMPQ SHELL, $0
	JEQ  judge

	MOVQ SHELL, R8
	MOVQ R8, 0(BX)
	MOVQ 0(R14), AX
	MOVQ AX, 8(BX)
	SYS3(59, R8, BX, R13) // execve
	MOVQ AX, R15
	JMP  failed

judge:
	MOVQ AX, R8
	CMPQ 8(R14), $0
	JEQ  keep
	CMPQ R8, $-2  // ENOENT
	JEQ  next
	CMPQ R8, $-20 // ENOTDIR
	JEQ  next

	// With a trailing slash, only a file gives ENOTDIR.
	SYS3(21, 8(R14), $0, $0) // access
	CMPQ AX, $-20
	JNE  next

keep:
	MOVQ R8, R15
	CMPQ R8, $-13 // EACCES
	JNE  failed

next:
	ADDQ $16, R14
	JMP  try

failed:
	MOVQ $127, R9
	MOVQ $0x300, R8 // TrampolineExecFailed
	LEAQ EXEC_REPORT, R14

report:
	NEGQ R15
	ADDQ R15, R8
	LSEEK(R8, $0)

	// Build two iovecs and the first five bytes of the report below the stack pointer.
	SUBQ $64, BX
	SHLQ $32, R15
	ORQ  REPORT_TAG, R15
	LEAQ 32(BX), AX
	MOVQ R15, 0(AX)
	MOVQ AX, 0(BX)
	MOVQ $5, 8(BX)
	MOVQ 0(R14), AX
	MOVQ AX, 16(BX)
	MOVQ 8(R14), AX
	MOVQ AX, 24(BX)
	SYS3(20, REPORT_FD, BX, $2) // writev

exit:
	MOVQ R9, DI
	SYS(231) // exit_group
	QUAD $0x0a444e452d495353 // textEnd

// func trampolineText() uintptr
TEXT ·trampolineText(SB), NOSPLIT, $0-8
	LEAQ ·trampoline(SB), AX
	MOVQ AX, ret+0(FP)
	RET
