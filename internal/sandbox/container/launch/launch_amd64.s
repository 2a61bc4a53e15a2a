#include "textflag.h"

// launcher is a whole program: it begins with the stack that execve(2) has made.
// BX is the row of the table, R12 the last result. A row has nine words: the
// call's number, six arguments, and address and size of a message.
TEXT launcher<>(SB), NOSPLIT|NOFRAME, $0-0
	MOVQ $0x600000, BX // tableAddr

next:
	MOVQ 0(BX), AX
	CMPQ AX, $-1 // endOfTable
	JEQ  execute
	CMPQ AX, $-3 // forked
	JEQ  fork
	CMPQ AX, $-4 // supervised
	JEQ  supervise
	MOVQ 8(BX), DI
	CMPQ DI, $-2 // Result
	JNE  arguments
	MOVQ R12, DI

arguments:
	MOVQ 16(BX), SI
	MOVQ 24(BX), DX
	MOVQ 32(BX), R10
	MOVQ 40(BX), R8
	MOVQ 48(BX), R9
	SYSCALL
	MOVQ AX, R12
	CMPQ AX, $-4095
	JCC  failed

row:
	ADDQ $72, BX
	JMP  next

fork:
	TESTQ R12, R12
	JEQ   row               // the new process
	MOVQ  R12, -8(SP)
	MOVQ  $1, AX            // write
	MOVQ  8(BX), DI
	LEAQ  -8(SP), SI
	MOVQ  $8, DX
	SYSCALL
	MOVQ  $231, AX          // exit_group
	MOVQ  $0, DI
	SYSCALL

supervise:
	TESTQ R12, R12
	JEQ   row               // the child

wait:
	MOVQ  $128, AX          // rt_sigtimedwait
	MOVQ  8(BX), DI         // all signals
	MOVQ  $0, SI
	MOVQ  $0, DX
	MOVQ  $8, R10
	SYSCALL
	CMPQ  AX, $17           // SIGCHLD
	JEQ   reap
	TESTQ AX, AX
	JLT   wait              // interrupted
	MOVQ  AX, SI
	MOVQ  R12, DI
	MOVQ  $62, AX           // kill
	SYSCALL
	JMP   wait

reap:
	MOVQ  $61, AX           // wait4
	MOVQ  $-1, DI
	LEAQ  -8(SP), SI        // the status
	MOVQ  $1, DX            // WNOHANG
	MOVQ  $0, R10
	SYSCALL
	CMPQ  AX, $0
	JLE   wait
	CMPQ  AX, R12
	JNE   reap              // an orphan
	MOVLQZX -8(SP), AX
	MOVQ  AX, DI
	ANDQ  $0x7f, DI         // the signal that ended the child
	JEQ   exited
	ADDQ  $128, DI
	JMP   exit

exited:
	SHRQ  $8, AX
	MOVQ  AX, DI

exit:
	MOVQ  $231, AX          // exit_group
	SYSCALL

execute:
	MOVQ  8(BX), DI         // the path
	LEAQ  8(SP), SI         // argv
	MOVQ  0(SP), CX         // argc
	LEAQ  16(SP)(CX*8), DX  // the environment
	MOVQ  16(BX), CX        // how many arguments replace the first one
	MOVQ  24(BX), R8        // their addresses, from the last to the first
	TESTQ CX, CX
	JEQ   execve
	ADDQ  $8, SI

replace:
	MOVQ 0(R8), AX
	ADDQ $8, R8
	SUBQ $8, SI
	MOVQ AX, 0(SI)
	DECQ CX
	JNE  replace

execve:
	MOVQ $59, AX
	SYSCALL

failed:
	MOVQ $1, AX             // write
	MOVQ $2, DI
	MOVQ 56(BX), SI
	MOVQ 64(BX), DX
	SYSCALL
	MOVQ $231, AX           // exit_group
	MOVQ $126, DI
	SYSCALL
	UNDEF

TEXT end<>(SB), NOSPLIT|NOFRAME, $0-0
	UNDEF

TEXT ·start(SB), NOSPLIT, $0-8
	LEAQ launcher<>(SB), AX
	MOVQ AX, ret+0(FP)
	RET

TEXT ·stop(SB), NOSPLIT, $0-8
	LEAQ end<>(SB), AX
	MOVQ AX, ret+0(FP)
	RET
