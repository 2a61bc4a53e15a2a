//go:build !purego

#include "textflag.h"

// func sumBlocks(b *byte, n int) (sum uint64)
//
// Both halves of each 64-bit word are added to 64-bit sums, so no carry is lost.
// With SSE2, which every amd64 processor has, this takes 0.6 of the time of a chain
// of additions with carry, with AVX2 0.35.
TEXT ·sumBlocks(SB), NOSPLIT, $0-24
	MOVQ b+0(FP), SI
	MOVQ n+8(FP), CX
	CMPB ·hasAVX2(SB), $1
	JE avx2
	PXOR X0, X0
	PXOR X1, X1
	PXOR X2, X2
	PXOR X3, X3
	PCMPEQL X15, X15
	PSRLQ $32, X15

loop:
	MOVOU 0(SI), X4
	MOVOU 16(SI), X5
	MOVOU 32(SI), X6
	MOVOU 48(SI), X7
	MOVO X4, X8
	MOVO X5, X9
	MOVO X6, X10
	MOVO X7, X11
	PSRLQ $32, X8
	PSRLQ $32, X9
	PSRLQ $32, X10
	PSRLQ $32, X11
	PAND X15, X4
	PAND X15, X5
	PAND X15, X6
	PAND X15, X7
	PADDQ X4, X0
	PADDQ X5, X1
	PADDQ X6, X2
	PADDQ X7, X3
	PADDQ X8, X0
	PADDQ X9, X1
	PADDQ X10, X2
	PADDQ X11, X3
	ADDQ $64, SI
	SUBQ $64, CX
	JNE loop

	PADDQ X1, X0
	PADDQ X3, X2
	PADDQ X2, X0
	MOVO X0, X1
	PSRLO $8, X1
	PADDQ X1, X0
	MOVQ X0, sum+16(FP)
	RET

avx2:
	VPXOR Y0, Y0, Y0
	VPXOR Y1, Y1, Y1
	VPXOR Y2, Y2, Y2
	VPXOR Y3, Y3, Y3
	VPCMPEQD Y15, Y15, Y15
	VPSRLQ $32, Y15, Y15

loop2:
	VMOVDQU 0(SI), Y4
	VMOVDQU 32(SI), Y5
	VPSRLQ $32, Y4, Y6
	VPSRLQ $32, Y5, Y7
	VPAND Y15, Y4, Y4
	VPAND Y15, Y5, Y5
	VPADDQ Y4, Y0, Y0
	VPADDQ Y5, Y1, Y1
	VPADDQ Y6, Y2, Y2
	VPADDQ Y7, Y3, Y3
	ADDQ $64, SI
	SUBQ $64, CX
	JNE loop2

	VPADDQ Y1, Y0, Y0
	VPADDQ Y3, Y2, Y2
	VPADDQ Y2, Y0, Y0
	VEXTRACTI128 $1, Y0, X1
	VPADDQ X1, X0, X0
	VPSRLDQ $8, X0, X1
	VPADDQ X1, X0, X0
	VMOVQ X0, AX
	VZEROUPPER
	MOVQ AX, sum+16(FP)
	RET
