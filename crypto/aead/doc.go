// Package aead seals and opens many datagrams at once, with ChaCha20-Poly1305 (RFC
// 8439) or AES-256-GCM (NIST SP 800-38D). The output is the same as that of any other
// implementation; tests compare it with Go's.
//
// # Assembly
//
// CPUs with AVX-512 (Intel since Ice Lake, 2019; AMD since Zen 4, 2022) use the
// assembly in this package. It takes a third of the time of golang.org/x/crypto and
// crypto/cipher, and a fifth for small datagrams. All others use those two packages.
//
//   - ChaCha20-Poly1305 (chachapoly_amd64.s) processes sixteen datagrams of one size
//     side by side, each in one lane of the vectors. A single datagram would wait for
//     its own results. This is multi-buffer processing (Gopal et al., Processing
//     Multiple Buffers in Parallel to Increase Performance on Intel Architecture
//     CPUs, 2010).
//   - AES-256-GCM (gcm_amd64.s) processes sixteen blocks of one datagram side by side
//     (Drucker, Gueron, Krasnov, Making AES great again: the forthcoming vectorized AES
//     instruction, 2018).
//
// The environment variable GODEBUG=cpu.avx512f=off turns the assembly off.
//
// # Side channels
//
// The time taken depends only on the sizes and the number of datagrams. No branch and
// no address depends on a key or a text.
package aead
