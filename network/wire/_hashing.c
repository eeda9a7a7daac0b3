/* Batch hashing for hot paths: payment digests, and the leaves and levels of Merkle trees.

   This is a PEP 399 accelerator. Python fallbacks are used if it is not compiled, and tests
   check that both give the same results. Keccak is implemented here for eight messages in
   parallel, because payments arrive in hundreds and their signed form has a fixed length. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdint.h>
#include <string.h>

#include "_sha256.h"

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "this extension requires a little-endian machine; the Python fallback is used instead"
#endif

/* -- Keccak-256 of LANES messages (https://keccak.team/keccak_specs_summary.html) -- */

/* AVX-512 is not used: it lowers the clock speed and costs the node a tenth of its throughput. */
#if defined(__x86_64__) && defined(__GNUC__) && defined(__linux__)
#define FOR_EACH_MACHINE __attribute__((target_clones("avx2", "default")))
#else
#define FOR_EACH_MACHINE
#endif

enum { LANES = 8, RATE = 136, HASH = 32 };

typedef uint64_t lanes __attribute__((vector_size(8 * LANES)));

static const uint64_t ROUND_CONSTANTS[24] = {
    0x0000000000000001, 0x0000000000008082, 0x800000000000808a, 0x8000000080008000, 0x000000000000808b, 0x0000000080000001,
    0x8000000080008081, 0x8000000000008009, 0x000000000000008a, 0x0000000000000088, 0x0000000080008009, 0x000000008000000a,
    0x000000008000808b, 0x800000000000008b, 0x8000000000008089, 0x8000000000008003, 0x8000000000008002, 0x8000000000000080,
    0x000000000000800a, 0x800000008000000a, 0x8000000080008081, 0x8000000000008080, 0x0000000080000001, 0x8000000080008008};

#define ROTATED(word, bits) (((word) << (bits)) | ((word) >> (64 - (bits))))

/* Compute one row of a round. `from` holds the rotated words that rho and pi move to this row. */
#define ROW(at, a, b, c, d, e)                                                                                                          \
    do {                                                                                                                                \
        lanes r0 = a, r1 = b, r2 = c, r3 = d, r4 = e;                                                                                   \
        next[at] = r0 ^ (~r1 & r2);                                                                                                     \
        next[at + 1] = r1 ^ (~r2 & r3);                                                                                                 \
        next[at + 2] = r2 ^ (~r3 & r4);                                                                                                 \
        next[at + 3] = r3 ^ (~r4 & r0);                                                                                                 \
        next[at + 4] = r4 ^ (~r0 & r1);                                                                                                 \
    } while (0)

/* Absorb one block of RATE bytes from each message. */
FOR_EACH_MACHINE static void absorb(lanes *state, const uint8_t *first_block, size_t message_bytes)
{
    lanes s[25], next[25], c[5], d[5];
    for (int word = 0; word < 25; word++)
        s[word] = state[word];
    for (int word = 0; word < RATE / 8; word++)
        for (int lane = 0; lane < LANES; lane++) {
            uint64_t eight;
            memcpy(&eight, first_block + lane * message_bytes + 8 * word, 8);
            s[word][lane] ^= eight;
        }
    for (int round = 0; round < 24; round++) {
        for (int x = 0; x < 5; x++)
            c[x] = s[x] ^ s[x + 5] ^ s[x + 10] ^ s[x + 15] ^ s[x + 20];
        for (int x = 0; x < 5; x++)
            d[x] = c[(x + 4) % 5] ^ ROTATED(c[(x + 1) % 5], 1);
        ROW(0, s[0] ^ d[0], ROTATED(s[6] ^ d[1], 44), ROTATED(s[12] ^ d[2], 43), ROTATED(s[18] ^ d[3], 21), ROTATED(s[24] ^ d[4], 14));
        ROW(5, ROTATED(s[3] ^ d[3], 28), ROTATED(s[9] ^ d[4], 20), ROTATED(s[10] ^ d[0], 3), ROTATED(s[16] ^ d[1], 45),
            ROTATED(s[22] ^ d[2], 61));
        ROW(10, ROTATED(s[1] ^ d[1], 1), ROTATED(s[7] ^ d[2], 6), ROTATED(s[13] ^ d[3], 25), ROTATED(s[19] ^ d[4], 8),
            ROTATED(s[20] ^ d[0], 18));
        ROW(15, ROTATED(s[4] ^ d[4], 27), ROTATED(s[5] ^ d[0], 36), ROTATED(s[11] ^ d[1], 10), ROTATED(s[17] ^ d[2], 15),
            ROTATED(s[23] ^ d[3], 56));
        ROW(20, ROTATED(s[2] ^ d[2], 62), ROTATED(s[8] ^ d[3], 55), ROTATED(s[14] ^ d[4], 39), ROTATED(s[15] ^ d[0], 41),
            ROTATED(s[21] ^ d[1], 2));
        for (int word = 0; word < 25; word++)
            s[word] = next[word];
        s[0] ^= ROUND_CONSTANTS[round];
    }
    for (int word = 0; word < 25; word++)
        state[word] = s[word];
}

/* Hash consecutive padded messages of `blocks` blocks each, and write the results to `hashes`. */
static void keccak(const uint8_t *messages, int blocks, uint8_t hashes[LANES][HASH])
{
    lanes state[25];
    memset(state, 0, sizeof state);
    for (int block = 0; block < blocks; block++)
        absorb(state, messages + block * RATE, (size_t)blocks * RATE);
    for (int lane = 0; lane < LANES; lane++)
        for (int word = 0; word < HASH / 8; word++) {
            uint64_t eight = state[word][lane];
            memcpy(hashes[lane] + 8 * word, &eight, 8);
        }
}

/* -- Decoding a canonical transfer into EIP-712 words -- */

typedef struct {
    const uint8_t *at, *end;
} reader;

static int is_next(reader *bytes, uint8_t byte)
{
    return bytes->at < bytes->end && *bytes->at++ == byte;
}

/* Read a minimally encoded integer into a 32-byte word. Pass NULL for a field that is not
   signed. */
static int read_integer(reader *bytes, uint8_t *word)
{
    if (bytes->at >= bytes->end)
        return 0;
    uint64_t value = *bytes->at++;
    if (value >= 0x80) {
        if (value < 0xcc || value > 0xcf)
            return 0;
        int size = 1 << (value - 0xcc);
        if (bytes->end - bytes->at < size)
            return 0;
        value = 0;
        for (int left = size; left; left--)
            value = value << 8 | *bytes->at++;
        if (size == 1 ? value < 0x80 : value >> (4 * size) == 0)
            return 0;
    }
    if (word)
        for (int byte = 0; byte < 8; byte++)
            word[31 - byte] = (uint8_t)(value >> (8 * byte));
    return 1;
}

/* Read a byte string of the given length, right-aligned in a word. */
static int read_bytes(reader *bytes, int size, uint8_t *word)
{
    if (bytes->end - bytes->at < 2 + size || bytes->at[0] != 0xc4 || bytes->at[1] != size)
        return 0;
    if (word)
        memcpy(word + 32 - size, bytes->at + 2, (size_t)size);
    bytes->at += 2 + size;
    return 1;
}

static int read_text(reader *bytes, const char **text, int *size)
{
    if (bytes->at >= bytes->end || *bytes->at < 0xa0 || *bytes->at > 0xbf)
        return 0;
    *size = *bytes->at++ - 0xa0;
    *text = (const char *)bytes->at;
    if (bytes->end - bytes->at < *size)
        return 0;
    bytes->at += *size;
    return 1;
}

static int read_witnesses(reader *bytes)
{
    if (bytes->at >= bytes->end || *bytes->at < 0x90 || *bytes->at > 0x9f)
        return 0;
    for (int left = *bytes->at++ - 0x90; left; left--)
        if (!(is_next(bytes, 0x93) && read_integer(bytes, NULL) && read_bytes(bytes, 33, NULL) && read_bytes(bytes, 64, NULL)))
            return 0;
    return bytes->at == bytes->end;
}

/* The EIP-712 words of `Transfer` and `Payment`: the type hash, then the fields. */
enum { TYPE, LANE, ACCOUNT, ID, VALID_UNTIL, PAYLOAD_ROOT, CREDITOR, ASSET, AMOUNT, SETTLE_BY, TRANSFER_WORDS };
enum { PRIORITY = SETTLE_BY, REQUEST, PAYMENT_WORDS };
enum { SIGNED_BLOCKS = 3, SIGNED_BYTES = SIGNED_BLOCKS * RATE };

/* Return whether the bytes have the canonical form of a transfer (or of a payment, if `pays`).
   Writes all words except TYPE and ASSET. */
static int read_transfer(const uint8_t *raw, Py_ssize_t size, int pays, uint8_t (*words)[32], const char **asset, int *asset_size)
{
    reader bytes = {raw, raw + size};
    memset(words[LANE], 0, ((pays ? PAYMENT_WORDS : TRANSFER_WORDS) - LANE) * 32);
    return is_next(&bytes, pays ? 0x9d : 0x9c) && is_next(&bytes, pays ? 9 : 3) && read_integer(&bytes, NULL) /* chain is part of the domain */
           && read_integer(&bytes, words[LANE]) && read_bytes(&bytes, 20, words[ACCOUNT]) && read_bytes(&bytes, 32, words[ID])
           && read_integer(&bytes, words[VALID_UNTIL]) && read_bytes(&bytes, 32, words[PAYLOAD_ROOT])
           && read_bytes(&bytes, 20, words[CREDITOR]) && read_text(&bytes, asset, asset_size) && read_integer(&bytes, words[AMOUNT])
           && read_integer(&bytes, words[SETTLE_BY]) && (!pays || read_bytes(&bytes, 32, words[REQUEST])) && read_witnesses(&bytes);
}

/* -- Python interface -- */

enum { PREFIX = 2 + HASH, ASSET_BYTES_MAX = 31 };

/* Call hash_of(text) for a 32-byte hash. Returns 0 with an exception set on failure. */
static int hash_text(PyObject *hash_of, const char *text, int size, uint8_t *hash)
{
    PyObject *string = PyUnicode_DecodeUTF8(text, size, NULL);
    PyObject *found = string ? PyObject_CallOneArg(hash_of, string) : NULL;
    Py_XDECREF(string);
    if (found && !(PyBytes_Check(found) && PyBytes_GET_SIZE(found) == HASH)) {
        PyErr_SetString(PyExc_ValueError, "the hash of a string must be 32 bytes");
        Py_CLEAR(found);
    }
    if (found)
        memcpy(hash, PyBytes_AS_STRING(found), HASH);
    Py_XDECREF(found);
    return found != NULL;
}

/* Compute the digests of the filled messages (hash, add the prefix, hash again), and store each
   at its index in `digests`. */
static int digest_all(const uint8_t *messages, uint8_t *outer, const Py_ssize_t *places, int count, PyObject *digests)
{
    uint8_t hashes[LANES][HASH];
    keccak(messages, SIGNED_BLOCKS, hashes);
    for (int lane = 0; lane < LANES; lane++)
        memcpy(outer + lane * RATE + PREFIX, hashes[lane], HASH);
    keccak(outer, 1, hashes);
    for (int lane = 0; lane < count; lane++) {
        PyObject *digest = PyBytes_FromStringAndSize((char *)hashes[lane], HASH);
        if (!digest || PyList_SetItem(digests, places[lane], digest) < 0)
            return 0;
    }
    return 1;
}

static PyObject *digests_of(PyObject *args, int pays)
{
    PyObject *raws, *hash_of;
    const char *type_hash, *prefix;
    Py_ssize_t type_size, prefix_size;
    if (!PyArg_ParseTuple(args, "O!y#y#O", &PyList_Type, &raws, &type_hash, &type_size, &prefix, &prefix_size, &hash_of))
        return NULL;
    if (type_size != HASH || prefix_size != PREFIX)
        return PyErr_Format(PyExc_ValueError, "expected a type hash of %d bytes and a prefix of %d", HASH, PREFIX);

    uint8_t messages[LANES * SIGNED_BYTES] = {0}, outer[LANES * RATE] = {0};
    for (int lane = 0; lane < LANES; lane++) {
        uint8_t *inner = messages + lane * SIGNED_BYTES, *last = outer + lane * RATE;
        memcpy(inner, type_hash, HASH);
        memcpy(last, prefix, PREFIX);
        inner[(pays ? PAYMENT_WORDS : TRANSFER_WORDS) * 32] = last[PREFIX + HASH] = 0x01;
        inner[SIGNED_BYTES - 1] = last[RATE - 1] = 0x80;
    }
    char known[ASSET_BYTES_MAX];
    int known_size = -1;
    uint8_t known_hash[HASH];

    Py_ssize_t count = PyList_GET_SIZE(raws), places[LANES];
    int waiting = 0;
    PyObject *digests = PyList_New(count);
    for (Py_ssize_t at = 0; digests && at < count; at++) {
        PyObject *raw = PyList_GetItem(raws, at);
        if (!raw || !PyBytes_Check(raw)) {
            PyErr_SetString(PyExc_TypeError, "expected a list of bytes");
            Py_CLEAR(digests);
            break;
        }
        uint8_t(*words)[32] = (uint8_t(*)[32])(messages + waiting * SIGNED_BYTES);
        const char *asset;
        int size;
        if (!read_transfer((uint8_t *)PyBytes_AS_STRING(raw), PyBytes_GET_SIZE(raw), pays, words, &asset, &size)) {
            PyList_SET_ITEM(digests, at, Py_NewRef(Py_None));
            continue;
        }
        if (size != known_size || memcmp(asset, known, (size_t)size)) {
            known_size = -1;
            memcpy(known, asset, (size_t)size);
            if (!hash_text(hash_of, known, size, known_hash)) {
                if (!PyErr_ExceptionMatches(PyExc_UnicodeDecodeError)) {
                    Py_CLEAR(digests);
                    break;
                }
                PyErr_Clear();
                PyList_SET_ITEM(digests, at, Py_NewRef(Py_None));
                continue;
            }
            known_size = size;
        }
        memcpy(words[ASSET], known_hash, HASH);
        places[waiting++] = at;
        if (waiting == LANES) {
            if (!digest_all(messages, outer, places, waiting, digests))
                Py_CLEAR(digests);
            waiting = 0;
        }
    }
    if (digests && waiting && !digest_all(messages, outer, places, waiting, digests))
        Py_CLEAR(digests);
    return digests;
}

static PyObject *transfer_digests(PyObject *module, PyObject *args)
{
    return digests_of(args, 0);
}

static PyObject *payment_digests(PyObject *module, PyObject *args)
{
    return digests_of(args, 1);
}

enum { TOGETHER = 256 };

static PyObject *leaf_hashes(PyObject *module, PyObject *leaves)
{
    static const uint8_t tag = 0x00;
    PyObject *items = PySequence_Fast(leaves, "expected a sequence of bytes");
    if (!items)
        return NULL;
    Py_ssize_t count = PySequence_Fast_GET_SIZE(items);
    PyObject *hashes = PyList_New(count);
    if (hashes && PySequence_Fast_GET_SIZE(items) != count) { /* allocating can trigger the GC, which can run arbitrary code */
        PyErr_SetString(PyExc_RuntimeError, "the leaves changed while they were hashed");
        Py_CLEAR(hashes);
    }
    sha256_message messages[TOGETHER];
    size_t waiting = 0;
    for (Py_ssize_t at = 0; hashes && at < count; at++) {
        PyObject *leaf = PySequence_Fast_GET_ITEM(items, at), *hash = PyBytes_FromStringAndSize(NULL, HASH);
        if (!hash || !PyBytes_Check(leaf)) {
            if (hash)
                PyErr_SetString(PyExc_TypeError, "expected a sequence of bytes");
            Py_XDECREF(hash);
            Py_CLEAR(hashes);
            break;
        }
        PyList_SET_ITEM(hashes, at, hash);
        messages[waiting++] = (sha256_message){
            (uint8_t *)PyBytes_AS_STRING(hash), 2, {{&tag, 1}, {PyBytes_AS_STRING(leaf), (size_t)PyBytes_GET_SIZE(leaf)}}};
        if (waiting == TOGETHER || at + 1 == count) {
            sha256_all(messages, waiting);
            waiting = 0;
        }
    }
    Py_DECREF(items);
    return hashes;
}

/* Release the GIL for inputs that would otherwise block other threads for too long. */
enum { LONG_LEVEL = 1 << 18 };

static PyObject *level_above(PyObject *module, PyObject *level)
{
    static const uint8_t tag = 0x01;
    Py_buffer below;
    if (PyObject_GetBuffer(level, &below, PyBUF_SIMPLE) < 0)
        return NULL;
    Py_ssize_t paired = below.len - below.len % (2 * HASH), left = below.len - paired;
    PyObject *above = PyBytes_FromStringAndSize(NULL, paired / 2 + left);
    if (above) {
        uint8_t *to = (uint8_t *)PyBytes_AS_STRING(above);
        const uint8_t *from = below.buf;
        sha256_message messages[TOGETHER];
        size_t waiting = 0;
        PyThreadState *others = paired > LONG_LEVEL ? PyEval_SaveThread() : NULL;
        for (Py_ssize_t at = 0; at < paired; at += 2 * HASH, to += HASH) {
            messages[waiting++] = (sha256_message){to, 2, {{&tag, 1}, {from + at, 2 * HASH}}};
            if (waiting == TOGETHER || at + 2 * HASH == paired) {
                sha256_all(messages, waiting);
                waiting = 0;
            }
        }
        if (others)
            PyEval_RestoreThread(others);
        memcpy(to, from + paired, (size_t)left);
    }
    PyBuffer_Release(&below);
    return above;
}

static PyMethodDef functions[] = {
    {"transfer_digests", transfer_digests, METH_VARARGS, NULL},
    {"payment_digests", payment_digests, METH_VARARGS, NULL},
    {"leaf_hashes", leaf_hashes, METH_O, NULL},
    {"level_above", level_above, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_hashing", .m_size = 0, .m_methods = functions};

PyMODINIT_FUNC PyInit__hashing(void)
{
    return PyModuleDef_Init(&definition);
}
