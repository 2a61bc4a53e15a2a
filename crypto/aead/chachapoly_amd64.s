//go:build !purego

#include "go_asm.h"
#include "textflag.h"

// Each lane holds one datagram: element i of every vector belongs to datagram i. No
// branch and no address in this file depends on secret values.

// MIX computes x += y; z ^= x; z <<<= n, four times.
#define MIX(x0, x1, x2, x3, y0, y1, y2, y3, z0, z1, z2, z3, n) \
	VPADDD y0, x0, x0 \
	VPADDD y1, x1, x1 \
	VPADDD y2, x2, x2 \
	VPADDD y3, x3, x3 \
	VPXORD x0, z0, z0 \
	VPXORD x1, z1, z1 \
	VPXORD x2, z2, z2 \
	VPXORD x3, z3, z3 \
	VPROLD n, z0, z0 \
	VPROLD n, z1, z1 \
	VPROLD n, z2, z2 \
	VPROLD n, z3, z3

// COLUMNS and DIAGONALS are a step of the quarter rounds (RFC 8439 section 2.1) of
// two blocks, Z0 to Z15 and Z16 to Z31. One alone would wait for its own results.
#define COLUMNS(n, m) \
	MIX(Z0, Z1, Z2, Z3, Z4, Z5, Z6, Z7, Z12, Z13, Z14, Z15, n) \
	MIX(Z16, Z17, Z18, Z19, Z20, Z21, Z22, Z23, Z28, Z29, Z30, Z31, n) \
	MIX(Z8, Z9, Z10, Z11, Z12, Z13, Z14, Z15, Z4, Z5, Z6, Z7, m) \
	MIX(Z24, Z25, Z26, Z27, Z28, Z29, Z30, Z31, Z20, Z21, Z22, Z23, m)
#define DIAGONALS(n, m) \
	MIX(Z0, Z1, Z2, Z3, Z5, Z6, Z7, Z4, Z15, Z12, Z13, Z14, n) \
	MIX(Z16, Z17, Z18, Z19, Z21, Z22, Z23, Z20, Z31, Z28, Z29, Z30, n) \
	MIX(Z10, Z11, Z8, Z9, Z15, Z12, Z13, Z14, Z5, Z6, Z7, Z4, m) \
	MIX(Z26, Z27, Z24, Z25, Z31, Z28, Z29, Z30, Z21, Z22, Z23, Z20, m)

// "expand 32-byte k"
DATA sigma<>+0(SB)/4, $0x61707865
DATA sigma<>+4(SB)/4, $0x3320646e
DATA sigma<>+8(SB)/4, $0x79622d32
DATA sigma<>+12(SB)/4, $0x6b206574
GLOBL sigma<>(SB), RODATA|NOPTR, $16

// WORDS turns four words of all lanes, in a to d, into a vector for each lane
// modulo 4: words of lane k, k+4, k+8 and k+12 in the k-th of w to z. Uses Z30, Z31.
#define WORDS(a, b, c, d, w, x, y, z) \
	VPUNPCKLDQ b, a, Z30 \
	VPUNPCKLDQ d, c, Z31 \
	VPUNPCKLQDQ Z31, Z30, w \
	VPUNPCKHQDQ Z31, Z30, x \
	VPUNPCKHDQ b, a, Z30 \
	VPUNPCKHDQ d, c, Z31 \
	VPUNPCKLQDQ Z31, Z30, y \
	VPUNPCKHQDQ Z31, Z30, z

// PARTS is the transposition of four vectors of four 128-bit parts each, in
// place. Uses Z28 to Z31.
#define PARTS(a, b, c, d) \
	VSHUFI32X4 $0x44, b, a, Z28 \
	VSHUFI32X4 $0xee, b, a, Z29 \
	VSHUFI32X4 $0x44, d, c, Z30 \
	VSHUFI32X4 $0xee, d, c, Z31 \
	VSHUFI32X4 $0x88, Z30, Z28, a \
	VSHUFI32X4 $0xdd, Z30, Z28, b \
	VSHUFI32X4 $0x88, Z31, Z29, c \
	VSHUFI32X4 $0xdd, Z31, Z29, d

// XOR XORs a block of key stream into the bytes K1 of the datagram at AX, and moves on to
// the next datagram, if there is one.
#define XOR(stream, done) \
	VMOVDQU8.Z (AX), K1, Z31 \
	VPXORD Z31, stream, stream \
	VMOVDQU8 stream, K1, (AX) \
	ADDQ R8, AX \
	DECQ BX \
	JZ done

// MASK sets K1 to the valid bytes of a 64-byte block when n bytes are left.
#define MASK(n, whole) \
	KXNORQ K1, K1, K1 \
	CMPQ n, $64 \
	JGE whole \
	MOVQ $-1, AX \
	BZHIQ n, AX, AX \
	KMOVQ AX, K1 \
whole:

// KEEP and FETCH move four vectors to and from the scratch space of the batch at SI.
#define KEEP(at, a, b, c, d) \
	VMOVDQU64 a, (batch_words+at+0)(SI) \
	VMOVDQU64 b, (batch_words+at+64)(SI) \
	VMOVDQU64 c, (batch_words+at+128)(SI) \
	VMOVDQU64 d, (batch_words+at+192)(SI)
#define FETCH(at, a, b, c, d) \
	VMOVDQU64 (batch_words+at+0)(SI), a \
	VMOVDQU64 (batch_words+at+64)(SI), b \
	VMOVDQU64 (batch_words+at+128)(SI), c \
	VMOVDQU64 (batch_words+at+192)(SI), d

// KEY sets four vectors to words of the key, ADDKEY adds these.
#define KEY(at, a, b, c, d) \
	VPBROADCASTD (batch_key+at+0)(SI), a \
	VPBROADCASTD (batch_key+at+4)(SI), b \
	VPBROADCASTD (batch_key+at+8)(SI), c \
	VPBROADCASTD (batch_key+at+12)(SI), d
#define ADDKEY(at, a, b, c, d) \
	VPADDD.BCST (batch_key+at+0)(SI), a, a \
	VPADDD.BCST (batch_key+at+4)(SI), b, b \
	VPADDD.BCST (batch_key+at+8)(SI), c, c \
	VPADDD.BCST (batch_key+at+12)(SI), d, d

// func xorKeyStream(t *batch, p *byte, stride, n, size int)
TEXT ·xorKeyStream(SB), NOSPLIT, $0-40
	MOVQ t+0(FP), SI
	MOVQ p+8(FP), DI
	MOVQ stride+16(FP), R8
	MOVQ size+32(FP), R10
	XORL R9, R9 // block counter

pair:
	VPBROADCASTD sigma<>+0(SB), Z0
	VPBROADCASTD sigma<>+4(SB), Z1
	VPBROADCASTD sigma<>+8(SB), Z2
	VPBROADCASTD sigma<>+12(SB), Z3
	KEY(0, Z4, Z5, Z6, Z7)
	KEY(16, Z8, Z9, Z10, Z11)
	VPBROADCASTD R9, Z12
	VMOVDQU32 (batch_nonces+0)(SI), Z13
	VMOVDQU32 (batch_nonces+64)(SI), Z14
	VMOVDQU32 (batch_nonces+128)(SI), Z15
	VMOVDQA32 Z0, Z16
	VMOVDQA32 Z1, Z17
	VMOVDQA32 Z2, Z18
	VMOVDQA32 Z3, Z19
	VMOVDQA32 Z4, Z20
	VMOVDQA32 Z5, Z21
	VMOVDQA32 Z6, Z22
	VMOVDQA32 Z7, Z23
	VMOVDQA32 Z8, Z24
	VMOVDQA32 Z9, Z25
	VMOVDQA32 Z10, Z26
	VMOVDQA32 Z11, Z27
	LEAL 1(R9), R11
	VPBROADCASTD R11, Z28
	VMOVDQA32 Z13, Z29
	VMOVDQA32 Z14, Z30
	VMOVDQA32 Z15, Z31
	MOVL $10, CX

rounds:
	COLUMNS($16, $12)
	COLUMNS($8, $7)
	DIAGONALS($16, $12)
	DIAGONALS($8, $7)
	DECL CX
	JNZ rounds
	KEEP(0, Z16, Z17, Z18, Z19)
	KEEP(256, Z20, Z21, Z22, Z23)
	KEEP(512, Z24, Z25, Z26, Z27)
	KEEP(768, Z28, Z29, Z30, Z31)

block:
	VPBROADCASTD R9, Z16
	VPADDD.BCST sigma<>+0(SB), Z0, Z0
	VPADDD.BCST sigma<>+4(SB), Z1, Z1
	VPADDD.BCST sigma<>+8(SB), Z2, Z2
	VPADDD.BCST sigma<>+12(SB), Z3, Z3
	ADDKEY(0, Z4, Z5, Z6, Z7)
	TESTL R9, R9
	JNZ text
	VMOVDQU32 Z0, (batch_macKeys+0)(SI)
	VMOVDQU32 Z1, (batch_macKeys+64)(SI)
	VMOVDQU32 Z2, (batch_macKeys+128)(SI)
	VMOVDQU32 Z3, (batch_macKeys+192)(SI)
	VMOVDQU32 Z4, (batch_macKeys+256)(SI)
	VMOVDQU32 Z5, (batch_macKeys+320)(SI)
	VMOVDQU32 Z6, (batch_macKeys+384)(SI)
	VMOVDQU32 Z7, (batch_macKeys+448)(SI)
	JMP next

text:
	ADDKEY(16, Z8, Z9, Z10, Z11)
	VPADDD Z16, Z12, Z12
	VPADDD (batch_nonces+0)(SI), Z13, Z13
	VPADDD (batch_nonces+64)(SI), Z14, Z14
	VPADDD (batch_nonces+128)(SI), Z15, Z15
	WORDS(Z0, Z1, Z2, Z3, Z18, Z19, Z20, Z21)
	WORDS(Z4, Z5, Z6, Z7, Z22, Z23, Z24, Z25)
	WORDS(Z8, Z9, Z10, Z11, Z0, Z1, Z2, Z3)
	WORDS(Z12, Z13, Z14, Z15, Z4, Z5, Z6, Z7)
	PARTS(Z18, Z22, Z0, Z4) // lanes 0, 4, 8 and 12
	PARTS(Z19, Z23, Z1, Z5)
	PARTS(Z20, Z24, Z2, Z6)
	PARTS(Z21, Z25, Z3, Z7)
	MASK(R10, whole)
	MOVQ DI, AX
	MOVQ n+24(FP), BX
	XOR(Z18, xored)
	XOR(Z19, xored)
	XOR(Z20, xored)
	XOR(Z21, xored)
	XOR(Z22, xored)
	XOR(Z23, xored)
	XOR(Z24, xored)
	XOR(Z25, xored)
	XOR(Z0, xored)
	XOR(Z1, xored)
	XOR(Z2, xored)
	XOR(Z3, xored)
	XOR(Z4, xored)
	XOR(Z5, xored)
	XOR(Z6, xored)
	XOR(Z7, xored)

xored:
	ADDQ $64, DI
	SUBQ $64, R10

next:
	TESTQ R10, R10
	JLE done
	INCL R9
	TESTL $1, R9
	JZ pair
	FETCH(0, Z0, Z1, Z2, Z3)
	FETCH(256, Z4, Z5, Z6, Z7)
	FETCH(512, Z8, Z9, Z10, Z11)
	FETCH(768, Z12, Z13, Z14, Z15)
	JMP block

done:
	VZEROUPPER
	RET

// Poly1305 is computed with limbs of 44, 44 and 42 bits. Their products are added
// in halves of 52 bits by AVX-512 IFMA. Lanes 0 to 7 and 8 to 15 take turns.

// LOAD reads the bytes K1 of the datagram at AX, and moves on to the next datagram, if
// there is one.
#define LOAD(row, done) \
	VMOVDQU8.Z (AX), K1, row \
	ADDQ R8, AX \
	DECQ BX \
	JZ done

// PAIRS turns 64-bit words 0 to 7 of two lanes, in a and b, into the even and the
// odd words of both.
#define PAIRS(a, b) \
	VPUNPCKLQDQ b, a, Z30 \
	VPUNPCKHQDQ b, a, b \
	VMOVDQA64 Z30, a

// COLLECT transposes eight lanes of 64 bytes, in Z8 to Z15, and stores them.
#define COLLECT(at) \
	PAIRS(Z8, Z9) \
	PAIRS(Z10, Z11) \
	PAIRS(Z12, Z13) \
	PAIRS(Z14, Z15) \
	PARTS(Z8, Z10, Z12, Z14) \
	PARTS(Z9, Z11, Z13, Z15) \
	KEEP(at, Z8, Z9, Z10, Z11) \
	KEEP(at+256, Z12, Z13, Z14, Z15)

// ADD computes h += m for a block m = lo + 2^64 hi + 2^128, lo at (SI)(at) and hi behind it.
#define ADD(at, h0, h1, h2, a, b, c, d) \
	VMOVDQU64 (batch_words+at)(SI), a \
	VMOVDQU64 (batch_words+at+64)(SI), b \
	VPSRLQ $44, a, c \
	VPSLLQ $20, b, d \
	VPANDQ Z29, a, a \
	VPTERNLOGQ $0xa8, Z29, d, c \
	VPSRLQ $24, b, b \
	VPORQ Z31, b, b \
	VPADDQ a, h0, h0 \
	VPADDQ c, h1, h1 \
	VPADDQ b, h2, h2

#define ZERO(a, b, c, d, e, f) \
	VPXORQ a, a, a \
	VPXORQ b, b, b \
	VPXORQ c, c, c \
	VPXORQ d, d, d \
	VPXORQ e, e, e \
	VPXORQ f, f, f

// MULTIPLY adds the products of a limb h with r0, r1 and r2 to the lower and upper
// halves of three sums.
#define MULTIPLY(h, r0, r1, r2, l0, u0, l1, u1, l2, u2) \
	VPMADD52LUQ (batch_r+r0)(SI), h, l0 \
	VPMADD52HUQ (batch_r+r0)(SI), h, u0 \
	VPMADD52LUQ (batch_r+r1)(SI), h, l1 \
	VPMADD52HUQ (batch_r+r1)(SI), h, u1 \
	VPMADD52LUQ (batch_r+r2)(SI), h, l2 \
	VPMADD52HUQ (batch_r+r2)(SI), h, u2

// CARRY reduces the sums to limbs h. h0 stays below 2^50, within the 52 bits that MULTIPLY
// reads: r2 has 36 bits, so the carry past 2^130 has at most 48, and returns multiplied
// by 5.
#define CARRY(h0, h1, h2, l0, u0, l1, u1, l2, u2) \
	VPSRLQ $44, l0, h1 \
	VPSLLQ $8, u0, u0 \
	VPANDQ Z29, l0, h0 \
	VPADDQ h1, u0, u0 \
	VPADDQ u0, l1, l1 \
	VPSRLQ $44, l1, h2 \
	VPSLLQ $8, u1, u1 \
	VPANDQ Z29, l1, h1 \
	VPADDQ h2, u1, u1 \
	VPADDQ u1, l2, l2 \
	VPSRLQ $42, l2, l0 \
	VPSLLQ $10, u2, u2 \
	VPANDQ Z30, l2, h2 \
	VPADDQ l0, u2, u2 \
	VPSLLQ $2, u2, l0 \
	VPADDQ u2, h0, h0 \
	VPADDQ l0, h0, h0

// ABSORB computes h = (h + m) r modulo 2^130-5 (RFC 8439 section 2.5), for the blocks at
// (SI)(at). Limbs are in Z0 to Z2 and Z3 to Z5.
#define ABSORB(at) \
	ADD(at, Z0, Z1, Z2, Z6, Z7, Z8, Z9) \
	ADD(at+512, Z3, Z4, Z5, Z12, Z13, Z14, Z15) \
	ZERO(Z6, Z7, Z8, Z9, Z10, Z11) \
	ZERO(Z12, Z13, Z14, Z15, Z16, Z17) \
	MULTIPLY(Z1, 512, 0, 128, Z6, Z7, Z8, Z9, Z10, Z11) \
	MULTIPLY(Z4, 576, 64, 192, Z12, Z13, Z14, Z15, Z16, Z17) \
	MULTIPLY(Z2, 384, 512, 0, Z6, Z7, Z8, Z9, Z10, Z11) \
	MULTIPLY(Z5, 448, 576, 64, Z12, Z13, Z14, Z15, Z16, Z17) \
	MULTIPLY(Z0, 0, 128, 256, Z6, Z7, Z8, Z9, Z10, Z11) \
	MULTIPLY(Z3, 64, 192, 320, Z12, Z13, Z14, Z15, Z16, Z17) \
	CARRY(Z0, Z1, Z2, Z6, Z7, Z8, Z9, Z10, Z11) \
	CARRY(Z3, Z4, Z5, Z12, Z13, Z14, Z15, Z16, Z17)

// func absorb(t *batch, p *byte, stride, n, size int)
TEXT ·absorb(SB), NOSPLIT, $0-40
	MOVQ t+0(FP), SI
	MOVQ p+8(FP), DI
	MOVQ stride+16(FP), R8
	MOVQ size+32(FP), R10
	VMOVDQU64 (batch_h+0)(SI), Z0
	VMOVDQU64 (batch_h+128)(SI), Z1
	VMOVDQU64 (batch_h+256)(SI), Z2
	VMOVDQU64 (batch_h+64)(SI), Z3
	VMOVDQU64 (batch_h+192)(SI), Z4
	VMOVDQU64 (batch_h+320)(SI), Z5

blocks:
	MASK(R10, whole)
	MOVQ DI, AX
	MOVQ n+24(FP), BX
	LOAD(Z8, low)
	LOAD(Z9, low)
	LOAD(Z10, low)
	LOAD(Z11, low)
	LOAD(Z12, low)
	LOAD(Z13, low)
	LOAD(Z14, low)
	LOAD(Z15, low)

low:
	COLLECT(0)
	TESTQ BX, BX
	JZ collected
	LOAD(Z8, high)
	LOAD(Z9, high)
	LOAD(Z10, high)
	LOAD(Z11, high)
	LOAD(Z12, high)
	LOAD(Z13, high)
	LOAD(Z14, high)
	LOAD(Z15, high)

high:
	COLLECT(512)

collected:
	MOVQ $(1<<44 - 1), AX
	VPBROADCASTQ AX, Z29
	MOVQ $(1<<42 - 1), AX
	VPBROADCASTQ AX, Z30
	MOVQ $(1<<40), AX
	VPBROADCASTQ AX, Z31
	ABSORB(0)
	CMPQ R10, $16
	JLE done
	ABSORB(128)
	CMPQ R10, $32
	JLE done
	ABSORB(256)
	CMPQ R10, $48
	JLE done
	ABSORB(384)
	ADDQ $64, DI
	SUBQ $64, R10
	JG blocks

done:
	VMOVDQU64 Z0, (batch_h+0)(SI)
	VMOVDQU64 Z1, (batch_h+128)(SI)
	VMOVDQU64 Z2, (batch_h+256)(SI)
	VMOVDQU64 Z3, (batch_h+64)(SI)
	VMOVDQU64 Z4, (batch_h+192)(SI)
	VMOVDQU64 Z5, (batch_h+320)(SI)
	VZEROUPPER
	RET
