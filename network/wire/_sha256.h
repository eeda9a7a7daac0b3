/* Batch SHA-256.

   Single messages are hashed by OpenSSL's libcrypto, which is declared here so that its headers
   are not needed. These functions exist in every release since 0.9.8; the newer API looks up the
   algorithm by name on each call, which costs more than the hash. libcrypto is also the fastest
   choice for batches on processors with SHA instructions. On others that have eight-word
   vectors, hashing eight messages in parallel takes half the time. */

#include <stddef.h>
#include <stdint.h>
#include <string.h>

typedef struct {
    uint32_t state[8], bits[2], data[16];
    unsigned int used, size;
} SHA256_CTX;

int SHA256_Init(SHA256_CTX *context);
int SHA256_Update(SHA256_CTX *context, const void *data, size_t size);
int SHA256_Final(uint8_t *hash, SHA256_CTX *context);

enum { SHA256_PARTS_MAX = 5 };

typedef struct {
    uint8_t *hash; /* destination of the 32-byte hash */
    int parts;
    struct {
        const void *data;
        size_t size;
    } part[SHA256_PARTS_MAX];
} sha256_message;

static void sha256_one(const sha256_message *message)
{
    SHA256_CTX context;
    SHA256_Init(&context);
    for (int part = 0; part < message->parts; part++)
        SHA256_Update(&context, message->part[part].data, message->part[part].size);
    SHA256_Final(message->hash, &context);
}

#if defined(__x86_64__) && defined(__GNUC__)

#include <cpuid.h>

enum { SHA256_LANES = 8, SHA256_BLOCK = 64, SHA256_ROOM = 36 * SHA256_BLOCK };

typedef uint32_t sha256_words __attribute__((vector_size(4 * SHA256_LANES)));

static const uint32_t SHA256_START[8] = {0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19};

static const uint32_t SHA256_ROUNDS[64] = {
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5, 0xd807aa98, 0x12835b01, 0x243185be,
    0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174, 0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa,
    0x5cb0a9dc, 0x76f988da, 0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967, 0x27b70a85,
    0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85, 0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3,
    0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070, 0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f,
    0x682e6ff3, 0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2};

#define SHA256_TURNED(words, bits) ((words) >> (bits) | (words) << (32 - (bits)))

/* One round (FIPS 180-4, 6.2.2). The variable names rotate instead of the values. */
#define SHA256_ROUND(a, b, c, d, e, f, g, h, at)                                                                                           \
    do {                                                                                                                                   \
        sha256_words first = h + (SHA256_TURNED(e, 6) ^ SHA256_TURNED(e, 11) ^ SHA256_TURNED(e, 25)) + (g ^ (e & (f ^ g))) +                \
                             (SHA256_ROUNDS[round + (at)] + w[at]);                                                                        \
        d += first;                                                                                                                        \
        h = first + (SHA256_TURNED(a, 2) ^ SHA256_TURNED(a, 13) ^ SHA256_TURNED(a, 22)) + ((a & b) | (c & (a | b)));                       \
    } while (0)

/* Process the next block of each lane. AVX-512 is not used: even at this vector size, it makes
   hashing a third faster but everything else a fifth slower. */
__attribute__((target("avx2"))) static void sha256_blocks(sha256_words *state, const uint8_t *const *blocks)
{
    sha256_words w[16];
    for (int word = 0; word < 16; word++)
        for (int lane = 0; lane < SHA256_LANES; lane++) {
            uint32_t four;
            memcpy(&four, blocks[lane] + 4 * word, 4);
            w[word][lane] = __builtin_bswap32(four);
        }
    sha256_words a = state[0], b = state[1], c = state[2], d = state[3], e = state[4], f = state[5], g = state[6], h = state[7];
    for (int round = 0; round < 64; round += 16) {
        if (round)
            for (int at = 0; at < 16; at++) {
                sha256_words early = w[(at + 1) & 15], late = w[(at + 14) & 15];
                w[at] += (SHA256_TURNED(early, 7) ^ SHA256_TURNED(early, 18) ^ early >> 3) + w[(at + 9) & 15] +
                         (SHA256_TURNED(late, 17) ^ SHA256_TURNED(late, 19) ^ late >> 10);
            }
        for (int at = 0; at < 16; at += 8) {
            SHA256_ROUND(a, b, c, d, e, f, g, h, at);
            SHA256_ROUND(h, a, b, c, d, e, f, g, at + 1);
            SHA256_ROUND(g, h, a, b, c, d, e, f, at + 2);
            SHA256_ROUND(f, g, h, a, b, c, d, e, at + 3);
            SHA256_ROUND(e, f, g, h, a, b, c, d, at + 4);
            SHA256_ROUND(d, e, f, g, h, a, b, c, at + 5);
            SHA256_ROUND(c, d, e, f, g, h, a, b, at + 6);
            SHA256_ROUND(b, c, d, e, f, g, h, a, at + 7);
        }
    }
    state[0] += a, state[1] += b, state[2] += c, state[3] += d, state[4] += e, state[5] += f, state[6] += g, state[7] += h;
}

/* Return whether the processor has eight-word vectors but no SHA-256 instructions. */
static int sha256_has_lanes(void)
{
    static int has = -1;
    unsigned int a, b, c, d;
    if (has < 0)
        has = __builtin_cpu_supports("avx2") && __get_cpuid_count(7, 0, &a, &b, &c, &d) && !(b >> 29 & 1);
    return has;
}

/* Copy and pad a message. Returns its number of blocks, or 0 if it does not fit. */
static size_t sha256_padded(const sha256_message *message, uint8_t *to)
{
    size_t size = 0;
    for (int part = 0; part < message->parts; part++) {
        size_t more = message->part[part].size;
        if (more > SHA256_ROOM - 9 - size)
            return 0;
        if (more)
            memcpy(to + size, message->part[part].data, more);
        size += more;
    }
    size_t blocks = (size + 9 + SHA256_BLOCK - 1) / SHA256_BLOCK, whole = blocks * SHA256_BLOCK;
    uint64_t bits = __builtin_bswap64(8 * (uint64_t)size);
    to[size] = 0x80;
    memset(to + size + 1, 0, whole - 9 - size);
    memcpy(to + whole - 8, &bits, 8);
    return blocks;
}

/* Each lane starts the next message when it finishes one, so messages can have different
   lengths. */
static void sha256_side_by_side(const sha256_message *next, const sha256_message *end)
{
    static const uint8_t nothing[SHA256_BLOCK];
    uint8_t room[SHA256_LANES][SHA256_ROOM], *hashes[SHA256_LANES];
    const uint8_t *blocks[SHA256_LANES];
    size_t left[SHA256_LANES] = {0};
    sha256_words state[8] = {0};
    for (;;) {
        int busy = 0;
        for (int lane = 0; lane < SHA256_LANES; lane++) {
            for (; !left[lane] && next < end; next++) {
                if (!(left[lane] = sha256_padded(next, room[lane]))) {
                    sha256_one(next);
                    continue;
                }
                hashes[lane] = next->hash;
                blocks[lane] = room[lane];
                for (int word = 0; word < 8; word++)
                    state[word][lane] = SHA256_START[word];
            }
            busy += left[lane] > 0;
            if (!left[lane])
                blocks[lane] = nothing;
        }
        if (!busy)
            return;
        sha256_blocks(state, blocks);
        for (int lane = 0; lane < SHA256_LANES; lane++) {
            if (!left[lane])
                continue;
            blocks[lane] += SHA256_BLOCK;
            if (--left[lane])
                continue;
            for (int word = 0; word < 8; word++) {
                uint32_t four = __builtin_bswap32(state[word][lane]);
                memcpy(hashes[lane] + 4 * word, &four, 4);
            }
        }
    }
}

#else

static int sha256_has_lanes(void)
{
    return 0;
}

static void sha256_side_by_side(const sha256_message *next, const sha256_message *end)
{
    for (; next < end; next++)
        sha256_one(next);
}

#endif

/* No output hash may overlap the input of another message. */
static void sha256_all(const sha256_message *messages, size_t count)
{
    if (count > 2 && sha256_has_lanes())
        sha256_side_by_side(messages, messages + count);
    else
        for (; count; count--)
            sha256_one(messages++);
}
