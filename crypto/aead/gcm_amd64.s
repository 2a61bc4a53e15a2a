//go:build !purego

#include "go_asm.h"
#include "textflag.h"

// No branch and no address in this file depends on secret values.

// EXPAND and EXPANDODD derive a round key from the previous two (FIPS 197 section 5.2).
// Even round keys of AES-256 rotate a word and add the round constant.
#define EXPAND(constant, before, last, next) \
	AESKEYGENASSIST constant, last, X2 \
	PSHUFD $0xff, X2, X2 \
	MIX(before, next)
#define EXPANDODD(before, last, next) \
	AESKEYGENASSIST $0, last, X2 \
	PSHUFD $0xaa, X2, X2 \
	MIX(before, next)
#define MIX(before, next) \
	MOVOU before, X3 \
	MOVOU before, X4 \
	PSLLDQ $4, X4 \
	PXOR X4, X3 \
	PSLLDQ $4, X4 \
	PXOR X4, X3 \
	PSLLDQ $4, X4 \
	PXOR X4, X3 \
	PXOR X2, X3 \
	MOVOU X3, next

// func expandKey(k *gcmKey, secret *[KeyLen]byte)
TEXT ·expandKey(SB), NOSPLIT, $0-16
	MOVQ k+0(FP), AX
	MOVQ secret+8(FP), BX
	MOVOU 0(BX), X0
	MOVOU 16(BX), X1
	MOVOU X0, (gcmKey_rounds+0)(AX)
	MOVOU X1, (gcmKey_rounds+16)(AX)
	EXPAND($0x01, X0, X1, X0)
	MOVOU X0, (gcmKey_rounds+32)(AX)
	EXPANDODD(X1, X0, X1)
	MOVOU X1, (gcmKey_rounds+48)(AX)
	EXPAND($0x02, X0, X1, X0)
	MOVOU X0, (gcmKey_rounds+64)(AX)
	EXPANDODD(X1, X0, X1)
	MOVOU X1, (gcmKey_rounds+80)(AX)
	EXPAND($0x04, X0, X1, X0)
	MOVOU X0, (gcmKey_rounds+96)(AX)
	EXPANDODD(X1, X0, X1)
	MOVOU X1, (gcmKey_rounds+112)(AX)
	EXPAND($0x08, X0, X1, X0)
	MOVOU X0, (gcmKey_rounds+128)(AX)
	EXPANDODD(X1, X0, X1)
	MOVOU X1, (gcmKey_rounds+144)(AX)
	EXPAND($0x10, X0, X1, X0)
	MOVOU X0, (gcmKey_rounds+160)(AX)
	EXPANDODD(X1, X0, X1)
	MOVOU X1, (gcmKey_rounds+176)(AX)
	EXPAND($0x20, X0, X1, X0)
	MOVOU X0, (gcmKey_rounds+192)(AX)
	EXPANDODD(X1, X0, X1)
	MOVOU X1, (gcmKey_rounds+208)(AX)
	EXPAND($0x40, X0, X1, X0)
	MOVOU X0, (gcmKey_rounds+224)(AX)
	RET

// AES encrypts the four blocks in a with the round keys in Z0 to Z14. ROUND is one round
// for the sixteen blocks in Z18 to Z21.
#define AES(a) \
	VPXORQ Z0, a, a \
	VAESENC Z1, a, a \
	VAESENC Z2, a, a \
	VAESENC Z3, a, a \
	VAESENC Z4, a, a \
	VAESENC Z5, a, a \
	VAESENC Z6, a, a \
	VAESENC Z7, a, a \
	VAESENC Z8, a, a \
	VAESENC Z9, a, a \
	VAESENC Z10, a, a \
	VAESENC Z11, a, a \
	VAESENC Z12, a, a \
	VAESENC Z13, a, a \
	VAESENCLAST Z14, a, a
#define ROUND(key) \
	VAESENC key, Z18, Z18 \
	VAESENC key, Z19, Z19 \
	VAESENC key, Z20, Z20 \
	VAESENC key, Z21, Z21

// COUNT sets a to the next four counter blocks.
#define COUNT(a) \
	VPSHUFB Z15, Z16, a \
	VPADDD Z17, Z16, Z16

// MULTIPLY adds the products of the blocks in x with powers of H to the sums in Z26
// (lower), Z27 (middle) and Z28 (upper). Uses Z29 to Z31.
#define MULTIPLY(powers, x) \
	VMOVDQU64 powers, Z29 \
	VPCLMULQDQ $0x00, Z29, x, Z30 \
	VPXORQ Z30, Z26, Z26 \
	VPCLMULQDQ $0x11, Z29, x, Z31 \
	VPXORQ Z31, Z28, Z28 \
	VPCLMULQDQ $0x01, Z29, x, Z30 \
	VPCLMULQDQ $0x10, Z29, x, Z31 \
	VPTERNLOGQ $0x96, Z31, Z30, Z27

// REDUCE reduces the sums to one block, in X28 (Gueron and
// Kounavis, Intel Carry-Less Multiplication Instruction and its Usage for Computing
// the GCM Mode, 2014; algorithm 5 with the reflected polynomial).
#define REDUCE \
	VPBROADCASTQ polynomial<>(SB), Z31 \
	VPCLMULQDQ $0x00, Z31, Z26, Z30 \
	VPSHUFD $0x4e, Z26, Z26 \
	VPTERNLOGQ $0x96, Z30, Z26, Z27 \
	VPCLMULQDQ $0x00, Z31, Z27, Z30 \
	VPSHUFD $0x4e, Z27, Z27 \
	VPTERNLOGQ $0x96, Z30, Z27, Z28 \
	VEXTRACTI64X4 $1, Z28, Y30 \
	VPXORQ Y30, Y28, Y28 \
	VEXTRACTI32X4 $1, Y28, X30 \
	VPXORQ X30, X28, X28

// CLEAR starts new sums.
#define CLEAR \
	VPXORQ Z26, Z26, Z26 \
	VPXORQ Z27, Z27, Z27 \
	VPXORQ Z28, Z28, Z28

DATA polynomial<>+0(SB)/8, $0xc200000000000000
GLOBL polynomial<>(SB), RODATA|NOPTR, $8

// Shuffle mask that reverses the bytes of a block.
DATA reverse<>+0(SB)/8, $0x08090a0b0c0d0e0f
DATA reverse<>+8(SB)/8, $0x0001020304050607
GLOBL reverse<>(SB), RODATA|NOPTR, $16

// Offsets of four counters from the first.
DATA steps<>+0(SB)/8, $0
DATA steps<>+8(SB)/8, $0
DATA steps<>+16(SB)/8, $1
DATA steps<>+24(SB)/8, $0
DATA steps<>+32(SB)/8, $2
DATA steps<>+40(SB)/8, $0
DATA steps<>+48(SB)/8, $3
DATA steps<>+56(SB)/8, $0
GLOBL steps<>(SB), RODATA|NOPTR, $64
DATA four<>+0(SB)/8, $4
DATA four<>+8(SB)/8, $0
GLOBL four<>(SB), RODATA|NOPTR, $16

// BEGIN sets Z18 to Z21 to the next sixteen counter blocks, with the first round key.
#define BEGIN \
	COUNT(Z18) \
	COUNT(Z19) \
	COUNT(Z20) \
	COUNT(Z21) \
	VPXORQ Z0, Z18, Z18 \
	VPXORQ Z0, Z19, Z19 \
	VPXORQ Z0, Z20, Z20 \
	VPXORQ Z0, Z21, Z21

// FINISH encrypts them to key stream, XORs it into 256 bytes of text, and leaves the
// ciphertext in Z22 to Z25.
#define FINISH \
	PIECE(0, Z18, Z22) \
	PIECE(64, Z19, Z23) \
	PIECE(128, Z20, Z24) \
	PIECE(192, Z21, Z25) \
	ADDQ $256, DI \
	SUBQ $256, R10
#define PIECE(at, stream, ciphertext) \
	VAESENCLAST Z14, stream, stream \
	VMOVDQU64 at(DI), Z29 \
	VPXORQ Z29, stream, stream \
	VMOVDQU64 stream, at(DI) \
	VPBLENDMQ Z29, stream, K3, ciphertext \
	VPSHUFB Z15, ciphertext, ciphertext

// AUTHENTICATE starts to hash the ciphertext in Z22 to Z25.
#define AUTHENTICATE \
	VPXORQ Z28, Z22, Z22 \
	CLEAR

// func cryptGCM(k *gcmKey, datagram *byte, size int, dir direction, tag *[16]byte)
TEXT ·cryptGCM(SB), NOSPLIT, $0-40
	MOVQ k+0(FP), SI
	MOVQ datagram+8(FP), DI
	MOVQ size+16(FP), R10
	MOVQ dir+24(FP), AX
	KMOVQ AX, K3 // all ones: the input is the ciphertext
	VBROADCASTI32X4 (gcmKey_rounds+0)(SI), Z0
	VBROADCASTI32X4 (gcmKey_rounds+16)(SI), Z1
	VBROADCASTI32X4 (gcmKey_rounds+32)(SI), Z2
	VBROADCASTI32X4 (gcmKey_rounds+48)(SI), Z3
	VBROADCASTI32X4 (gcmKey_rounds+64)(SI), Z4
	VBROADCASTI32X4 (gcmKey_rounds+80)(SI), Z5
	VBROADCASTI32X4 (gcmKey_rounds+96)(SI), Z6
	VBROADCASTI32X4 (gcmKey_rounds+112)(SI), Z7
	VBROADCASTI32X4 (gcmKey_rounds+128)(SI), Z8
	VBROADCASTI32X4 (gcmKey_rounds+144)(SI), Z9
	VBROADCASTI32X4 (gcmKey_rounds+160)(SI), Z10
	VBROADCASTI32X4 (gcmKey_rounds+176)(SI), Z11
	VBROADCASTI32X4 (gcmKey_rounds+192)(SI), Z12
	VBROADCASTI32X4 (gcmKey_rounds+208)(SI), Z13
	VBROADCASTI32X4 (gcmKey_rounds+224)(SI), Z14
	VBROADCASTI32X4 reverse<>(SB), Z15
	VBROADCASTI32X4 four<>(SB), Z17

	// The header is the nonce, and the first block to authenticate.
	MOVL $0xfff, AX
	KMOVQ AX, K1
	VMOVDQU8.Z (DI), K1, Z18
	VPSHUFB Z15, Z18, Z18
	VSHUFI32X4 $0, Z18, Z18, Z16
	CLEAR
	MULTIPLY((gcmKey_powers+240)(SI), Z18)
	REDUCE
	VPADDD steps<>(SB), Z16, Z16
	MOVL $1, AX
	VMOVQ AX, X18
	VSHUFI32X4 $0, Z18, Z18, Z18
	VPADDD Z18, Z16, Z16
	VPSHUFB Z15, Z16, Z19 // counter 1 encrypts the tag; the text starts with 2
	AES(Z19)
	MOVQ tag+32(FP), AX
	VMOVDQU64 X19, (AX)
	VPADDD Z18, Z16, Z16
	ADDQ $12, DI
	CMPQ R10, $256
	JL rest

	// The ciphertext is authenticated while the next sixteen blocks are encrypted:
	// each alone would wait for its own results.
	BEGIN
	ROUND(Z1)
	ROUND(Z2)
	ROUND(Z3)
	ROUND(Z4)
	ROUND(Z5)
	ROUND(Z6)
	ROUND(Z7)
	ROUND(Z8)
	ROUND(Z9)
	ROUND(Z10)
	ROUND(Z11)
	ROUND(Z12)
	ROUND(Z13)
	FINISH
	CMPQ R10, $256
	JL last

text:
	BEGIN
	AUTHENTICATE
	ROUND(Z1)
	ROUND(Z2)
	ROUND(Z3)
	MULTIPLY((gcmKey_powers+0)(SI), Z22)
	ROUND(Z4)
	ROUND(Z5)
	ROUND(Z6)
	MULTIPLY((gcmKey_powers+64)(SI), Z23)
	ROUND(Z7)
	ROUND(Z8)
	ROUND(Z9)
	MULTIPLY((gcmKey_powers+128)(SI), Z24)
	ROUND(Z10)
	ROUND(Z11)
	MULTIPLY((gcmKey_powers+192)(SI), Z25)
	ROUND(Z12)
	ROUND(Z13)
	REDUCE
	FINISH
	CMPQ R10, $256
	JGE text

last:
	AUTHENTICATE
	MULTIPLY((gcmKey_powers+0)(SI), Z22)
	MULTIPLY((gcmKey_powers+64)(SI), Z23)
	MULTIPLY((gcmKey_powers+128)(SI), Z24)
	MULTIPLY((gcmKey_powers+192)(SI), Z25)
	REDUCE

rest:
	TESTQ R10, R10
	JZ lengths
	// Fewer than 16 blocks: use as many powers, from the end.
	LEAQ 15(R10), BX
	ANDQ $~15, BX
	NEGQ BX
	LEAQ (gcmKey_powers+256)(SI)(BX*1), BX
	VMOVDQA64 Z28, Z24
	CLEAR
	KXNORQ K1, K1, K1

vector:
	CMPQ R10, $64
	JGE whole
	MOVQ $-1, AX
	BZHIQ R10, AX, AX
	KMOVQ AX, K1

whole:
	COUNT(Z18)
	AES(Z18)
	VMOVDQU8.Z (DI), K1, Z22
	VPXORQ Z22, Z18, Z18
	VMOVDQU8 Z18, K1, (DI)
	VPBLENDMQ Z22, Z18, K3, Z18
	VMOVDQU8.Z Z18, K1, Z18
	VPSHUFB Z15, Z18, Z18
	VPXORQ Z24, Z18, Z18
	VPXORQ Z24, Z24, Z24
	MULTIPLY((BX), Z18)
	ADDQ $64, BX
	ADDQ $64, DI
	SUBQ $64, R10
	JG vector
	REDUCE

lengths:
	// Lengths of header and text, in bits.
	MOVL $96, AX
	VMOVQ AX, X19
	MOVQ size+16(FP), AX
	SHLQ $3, AX
	VMOVQ AX, X18
	VPUNPCKLQDQ X19, X18, X18
	VPXORQ Z28, Z18, Z18
	CLEAR
	MULTIPLY((gcmKey_powers+240)(SI), Z18)
	REDUCE
	VPSHUFB X15, X28, X28
	MOVQ tag+32(FP), AX
	VPXORQ (AX), X28, X28
	VMOVDQU64 X28, (AX)
	VZEROUPPER
	RET
