#include "textflag.h"

// launcher is a whole program: it begins with the stack that execve(2) has made.
// R19 is the row of the table, R20 the last result. A row has nine words: the
// call's number, six arguments, and address and size of a message.
TEXT launcher<>(SB), NOSPLIT|NOFRAME, $0-0
	MOVD $0x600000, R19 // tableAddr

next:
	MOVD 0(R19), R8
	CMN  $1, R8         // endOfTable
	BEQ  execute
	CMN  $3, R8         // forked
	BEQ  fork
	CMN  $4, R8         // supervised
	BEQ  supervise
	MOVD 8(R19), R0
	CMN  $2, R0         // Result
	BNE  arguments
	MOVD R20, R0

arguments:
	MOVD 16(R19), R1
	MOVD 24(R19), R2
	MOVD 32(R19), R3
	MOVD 40(R19), R4
	MOVD 48(R19), R5
	SVC
	MOVD R0, R20
	CMN  $4095, R0
	BCS  failed

row:
	ADD  $72, R19
	B    next

fork:
	CBZ  R20, row            // the new process
	MOVD RSP, R1
	SUB  $16, R1
	MOVD R20, (R1)
	MOVD $64, R8             // write
	MOVD 8(R19), R0
	MOVD $8, R2
	SVC
	MOVD $94, R8             // exit_group
	MOVD $0, R0
	SVC

supervise:
	CBZ  R20, row            // the child
	MOVD RSP, R21
	SUB  $16, R21

wait:
	MOVD $137, R8            // rt_sigtimedwait
	MOVD 8(R19), R0          // all signals
	MOVD $0, R1
	MOVD $0, R2
	MOVD $8, R3
	SVC
	CMP  $17, R0             // SIGCHLD
	BEQ  reap
	TBNZ $63, R0, wait       // interrupted
	MOVD R0, R1
	MOVD R20, R0
	MOVD $129, R8            // kill
	SVC
	B    wait

reap:
	MOVD $260, R8            // wait4
	MOVD $-1, R0
	MOVD R21, R1             // the status
	MOVD $1, R2              // WNOHANG
	MOVD $0, R3
	SVC
	CMP  $0, R0
	BLE  wait
	CMP  R20, R0
	BNE  reap                // an orphan
	MOVWU (R21), R1
	AND  $0x7f, R1, R0       // the signal that ended the child
	CBZ  R0, exited
	ADD  $128, R0
	B    exit

exited:
	LSR  $8, R1, R0

exit:
	MOVD $94, R8             // exit_group
	SVC

execute:
	MOVD 8(R19), R0          // the path
	MOVD RSP, R3
	ADD  $8, R3, R1          // argv
	MOVD 0(R3), R4           // argc
	ADD  R4<<3, R3, R2
	ADD  $16, R2             // the environment
	MOVD 16(R19), R4         // how many arguments replace the first one
	MOVD 24(R19), R5         // their addresses, from the last to the first
	CBZ  R4, execve
	ADD  $8, R1

replace:
	MOVD 0(R5), R6
	ADD  $8, R5
	SUB  $8, R1
	MOVD R6, 0(R1)
	SUB  $1, R4
	CBNZ R4, replace

execve:
	MOVD $221, R8
	SVC

failed:
	MOVD $64, R8             // write
	MOVD $2, R0
	MOVD 56(R19), R1
	MOVD 64(R19), R2
	SVC
	MOVD $94, R8             // exit_group
	MOVD $126, R0
	SVC
	UNDEF

TEXT end<>(SB), NOSPLIT|NOFRAME, $0-0
	UNDEF

TEXT ·start(SB), NOSPLIT, $0-8
	MOVD $launcher<>(SB), R0
	MOVD R0, ret+0(FP)
	RET

TEXT ·stop(SB), NOSPLIT, $0-8
	MOVD $end<>(SB), R0
	MOVD R0, ret+0(FP)
	RET
