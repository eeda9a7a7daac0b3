/* Per-row hot paths of the store: key hashing, row encryption and Bloom filter bits.

   Optional accelerator (PEP 399) for `row_crypto`; tests check that both give the same results.
   AES-GCM comes from OpenSSL. BLAKE2b is implemented here to hash four keys in parallel. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <limits.h>
#include <stdint.h>
#include <string.h>

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "words are read as they lie in memory; without this file, Python does the work"
#endif

/* Keyed BLAKE2b of LANES keys in parallel (RFC 7693) */

/* AVX-512 is excluded because it lowers the clock speed for all other code. */
#if defined(__x86_64__) && defined(__GNUC__) && defined(__linux__)
#define FOR_EACH_MACHINE __attribute__((target_clones("avx2", "default")))
#else
#define FOR_EACH_MACHINE
#endif

enum { LANES = 4, BLOCK = 128, KEY_MAX = 64, HASH = 16 };

typedef uint64_t lanes __attribute__((vector_size(8 * LANES)));

/* One block per lane, and the total bytes hashed at its end, including the key block. */
typedef struct {
    uint8_t bytes[LANES][BLOCK];
    lanes hashed;
} blocks;

static const uint64_t START[8] = {
    0x6a09e667f3bcc908, 0xbb67ae8584caa73b, 0x3c6ef372fe94f82b, 0xa54ff53a5f1d36f1,
    0x510e527fade682d1, 0x9b05688c2b3e6c1f, 0x1f83d9abfb41bd6b, 0x5be0cd19137e2179,
};

static const uint8_t ORDER[12][16] = {
    {0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}, {14, 10, 4, 8, 9, 15, 13, 6, 1, 12, 0, 2, 11, 7, 5, 3},
    {11, 8, 12, 0, 5, 2, 15, 13, 10, 14, 3, 6, 7, 1, 9, 4}, {7, 9, 3, 1, 13, 12, 11, 14, 2, 6, 5, 10, 4, 0, 15, 8},
    {9, 0, 5, 7, 2, 4, 10, 15, 14, 1, 11, 12, 6, 8, 3, 13}, {2, 12, 6, 10, 0, 11, 8, 3, 4, 13, 7, 5, 15, 14, 1, 9},
    {12, 5, 1, 15, 14, 13, 4, 10, 0, 7, 6, 3, 9, 2, 8, 11}, {13, 11, 7, 14, 12, 1, 3, 9, 5, 0, 15, 4, 8, 6, 2, 10},
    {6, 15, 14, 9, 11, 3, 0, 8, 12, 2, 13, 7, 1, 4, 10, 5}, {10, 2, 8, 4, 7, 6, 1, 5, 15, 11, 9, 14, 3, 12, 13, 0},
    {0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}, {14, 10, 4, 8, 9, 15, 13, 6, 1, 12, 0, 2, 11, 7, 5, 3},
};

#define ROTATED(words, bits) ((words) >> (bits) | (words) << (64 - (bits)))

#define MIX(a, b, c, d, at)                                                                                                                \
    a += b + m[order[at]], d = ROTATED(d ^ a, 32), c += d, b = ROTATED(b ^ c, 24);                                                         \
    a += b + m[order[at + 1]], d = ROTATED(d ^ a, 16), c += d, b = ROTATED(b ^ c, 63)

FOR_EACH_MACHINE
static void compress(lanes *state, const blocks *next, int last)
{
    lanes m[16], v[16];
    for (int word = 0; word < 16; word++)
        for (int lane = 0; lane < LANES; lane++) {
            uint64_t eight;
            memcpy(&eight, next->bytes[lane] + 8 * word, 8);
            m[word][lane] = eight;
        }
    for (int word = 0; word < 8; word++) {
        v[word] = state[word];
        v[word + 8] = (lanes){0} + START[word];
    }
    v[12] ^= next->hashed;
    if (last)
        v[14] = ~v[14];
    for (int round = 0; round < 12; round++) {
        const uint8_t *order = ORDER[round];
        MIX(v[0], v[4], v[8], v[12], 0);
        MIX(v[1], v[5], v[9], v[13], 2);
        MIX(v[2], v[6], v[10], v[14], 4);
        MIX(v[3], v[7], v[11], v[15], 6);
        MIX(v[0], v[5], v[10], v[15], 8);
        MIX(v[1], v[6], v[11], v[12], 10);
        MIX(v[2], v[7], v[8], v[13], 12);
        MIX(v[3], v[4], v[9], v[14], 14);
    }
    for (int word = 0; word < 8; word++)
        state[word] ^= v[word] ^ v[word + 8];
}

/* Compute the state after the key block, which is the same for every input. */
static void begin(lanes *state, const char *key, size_t size)
{
    blocks first = {.hashed = (lanes){0} + BLOCK};
    for (int lane = 0; lane < LANES; lane++)
        memcpy(first.bytes[lane], key, size);
    for (int word = 0; word < 8; word++)
        state[word] = (lanes){0} + START[word];
    state[0] ^= 0x01010000 ^ (uint64_t)size << 8 ^ HASH;
    compress(state, &first, 0);
}

/* Write out the hashes of the first `count` lanes. */
static void hash_names(const lanes *begun, const blocks *names, int count, char **places)
{
    lanes state[8];
    memcpy(state, begun, sizeof state);
    compress(state, names, 1);
    for (int lane = 0; lane < count; lane++)
        for (int word = 0; word < HASH / 8; word++) {
            uint64_t eight = state[word][lane];
            memcpy(places[lane] + 8 * word, &eight, 8);
        }
}

enum { HEIGHT_NAME = 9 };

static PyObject *opaque_names(PyObject *module, PyObject *args)
{
    PyObject *all;
    const char *key, *heights;
    Py_ssize_t key_size, tables;
    if (!PyArg_ParseTuple(args, "Oy#y#", &all, &key, &key_size, &heights, &tables))
        return NULL;
    if (key_size < 1 || key_size > KEY_MAX)
        return PyErr_Format(PyExc_ValueError, "wants a key of 1 to %d bytes", KEY_MAX);
    lanes begun[8];
    begin(begun, key, (size_t)key_size);

    PyObject *names = PySequence_Tuple(all);
    if (!names)
        return NULL;
    blocks waiting = {0};
    char *places[LANES];
    int count = 0;
    PyObject *hidden = PyList_New(PyTuple_GET_SIZE(names));
    for (Py_ssize_t at = 0; hidden && at < PyTuple_GET_SIZE(names); at++) {
        PyObject *name = PyTuple_GET_ITEM(names, at), *opaque = NULL;
        Py_ssize_t size = PyBytes_Check(name) ? PyBytes_GET_SIZE(name) : 0;
        const char *text = size ? PyBytes_AS_STRING(name) : NULL;
        if (size < 1 || size > BLOCK)
            PyErr_Format(PyExc_ValueError, "a name is 1 to %d bytes", BLOCK);
        else if (size == HEIGHT_NAME && memchr(heights, text[0], (size_t)tables))
            opaque = Py_NewRef(name);
        else if ((opaque = PyBytes_FromStringAndSize(NULL, 1 + HASH))) {
            memcpy(waiting.bytes[count], text, (size_t)size);
            memset(waiting.bytes[count] + size, 0, (size_t)(BLOCK - size));
            waiting.hashed[count] = (uint64_t)(BLOCK + size);
            places[count] = PyBytes_AS_STRING(opaque) + 1;
            places[count++][-1] = text[0];
        }
        if (!opaque) {
            Py_CLEAR(hidden);
            break;
        }
        PyList_SET_ITEM(hidden, at, opaque);
        if (count == LANES) {
            hash_names(begun, &waiting, count, places);
            count = 0;
        }
    }
    if (hidden && count)
        hash_names(begun, &waiting, count, places);
    Py_DECREF(names);
    return hidden;
}

/* Row encryption */

/* OpenSSL's libcrypto, declared here so that its headers are not required. */
typedef struct evp_cipher_ctx_st EVP_CIPHER_CTX;
typedef struct evp_cipher_st EVP_CIPHER;
EVP_CIPHER_CTX *EVP_CIPHER_CTX_new(void);
void EVP_CIPHER_CTX_free(EVP_CIPHER_CTX *context);
const EVP_CIPHER *EVP_aes_256_gcm(void);
int EVP_EncryptInit_ex(EVP_CIPHER_CTX *context, const EVP_CIPHER *cipher, void *engine, const uint8_t *key, const uint8_t *nonce);
int EVP_EncryptUpdate(EVP_CIPHER_CTX *context, uint8_t *to, int *written, const uint8_t *from, int size);
int EVP_EncryptFinal_ex(EVP_CIPHER_CTX *context, uint8_t *to, int *written);
int EVP_CIPHER_CTX_ctrl(EVP_CIPHER_CTX *context, int what, int size, void *to);
void ERR_clear_error(void);
enum { GET_TAG = 0x10 };

enum { DATA_KEY = 32, NUMBER = 4, COUNTER = 4, SALT = 8, HEAD = NUMBER + COUNTER + SALT, TAG = 16 };

/* The source tuples keep these buffers alive while the GIL is released. */
typedef struct {
    PyObject *hidden, *name, *value;
    PyObject *sealed; /* owned reference; None for a deleted row */
} row;

static void write_number(uint8_t *to, uint32_t number)
{
    for (int byte = 0; byte < 4; byte++)
        to[byte] = (uint8_t)(number >> (24 - 8 * byte));
}

/* Allocate the encrypted row. Return 0 with an exception set on failure. */
static int prepare(row *one)
{
    if (!PyBytes_Check(one->hidden) || !PyBytes_Check(one->name) || !(one->value == Py_None || PyBytes_Check(one->value))) {
        PyErr_SetString(PyExc_TypeError, "names are bytes, values are bytes or None");
        return 0;
    }
    if (one->value == Py_None) {
        one->sealed = Py_NewRef(Py_None);
        return 1;
    }
    Py_ssize_t name = PyBytes_GET_SIZE(one->name), value = PyBytes_GET_SIZE(one->value);
    if (name > BLOCK || PyBytes_GET_SIZE(one->hidden) > BLOCK) {
        PyErr_Format(PyExc_ValueError, "a name has at most %d bytes", BLOCK);
        return 0;
    }
    if (value > INT_MAX - 1 - BLOCK) { /* libcrypto lengths are int */
        PyErr_SetString(PyExc_OverflowError, "a value is too long to be sealed");
        return 0;
    }
    one->sealed = PyBytes_FromStringAndSize(NULL, HEAD + 1 + name + value + TAG);
    return one->sealed != NULL;
}

/* Write the key number, the nonce, the ciphertext (encrypted in place) and the tag. */
static int seal(EVP_CIPHER_CTX *context, const row *one, uint32_t number, uint32_t counter, const char *salt)
{
    size_t name = (size_t)PyBytes_GET_SIZE(one->name), value = (size_t)PyBytes_GET_SIZE(one->value);
    uint8_t *head = (uint8_t *)PyBytes_AS_STRING(one->sealed), *nonce = head + NUMBER, *text = head + HEAD;
    int size = (int)(1 + name + value), written;
    write_number(head, number);
    write_number(nonce, counter);
    memcpy(nonce + COUNTER, salt, SALT);
    text[0] = (uint8_t)name;
    memcpy(text + 1, PyBytes_AS_STRING(one->name), name);
    memcpy(text + 1 + name, PyBytes_AS_STRING(one->value), value);
    return EVP_EncryptInit_ex(context, NULL, NULL, NULL, nonce) == 1
           && EVP_EncryptUpdate(context, NULL, &written, (uint8_t *)PyBytes_AS_STRING(one->hidden), (int)PyBytes_GET_SIZE(one->hidden)) == 1
           && EVP_EncryptUpdate(context, text, &written, text, size) == 1 && written == size
           && EVP_EncryptFinal_ex(context, text + size, &written) == 1 && EVP_CIPHER_CTX_ctrl(context, GET_TAG, TAG, text + size) == 1;
}

static int seal_all(const row *rows, Py_ssize_t count, const char *key, uint32_t number, Py_ssize_t counter, const char *salt)
{
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    int done = context && EVP_EncryptInit_ex(context, EVP_aes_256_gcm(), NULL, (const uint8_t *)key, NULL) == 1;
    for (Py_ssize_t at = 0; done && at < count; at++)
        done = rows[at].sealed == Py_None || seal(context, &rows[at], number, (uint32_t)(counter + at), salt);
    EVP_CIPHER_CTX_free(context);
    return done;
}

static PyObject *seal_tuples(PyObject *hidden, PyObject *names, PyObject *values, const char *key, uint32_t number, Py_ssize_t counter,
                             const char *salt)
{
    Py_ssize_t count = PyTuple_GET_SIZE(names);
    if (PyTuple_GET_SIZE(hidden) != count || PyTuple_GET_SIZE(values) != count)
        return PyErr_Format(PyExc_ValueError, "wants as many opaque names and values as names");
    if (count > (Py_ssize_t)UINT32_MAX + 1 - counter)
        return PyErr_Format(PyExc_OverflowError, "the counter has no number left for %zd rows", count);
    row *rows = PyMem_Calloc((size_t)count, sizeof *rows);
    if (!rows)
        return PyErr_NoMemory();
    int done = 1;
    for (Py_ssize_t at = 0; done && at < count; at++) {
        rows[at] = (row){PyTuple_GET_ITEM(hidden, at), PyTuple_GET_ITEM(names, at), PyTuple_GET_ITEM(values, at), NULL};
        done = prepare(&rows[at]);
    }
    PyObject *batch = NULL;
    if (done) {
        Py_BEGIN_ALLOW_THREADS
        done = seal_all(rows, count, key, number, counter, salt);
        Py_END_ALLOW_THREADS
        if (done)
            batch = PyDict_New();
        else
            PyErr_SetString(PyExc_RuntimeError, "libcrypto did not seal a row");
    }
    for (Py_ssize_t at = 0; at < count; at++) {
        if (batch && PyDict_SetItem(batch, rows[at].hidden, rows[at].sealed) < 0)
            Py_CLEAR(batch);
        Py_XDECREF(rows[at].sealed);
    }
    PyMem_Free(rows);
    return batch;
}

static PyObject *sealed_rows(PyObject *module, PyObject *args)
{
    PyObject *all_hidden, *all_names, *all_values;
    const char *key, *salt;
    Py_ssize_t key_size, salt_size, number, counter;
    if (!PyArg_ParseTuple(args, "OOOy#nny#", &all_hidden, &all_names, &all_values, &key, &key_size, &number, &counter, &salt, &salt_size))
        return NULL;
    if (key_size != DATA_KEY || salt_size != SALT)
        return PyErr_Format(PyExc_ValueError, "wants a key of %d bytes and a salt of %d", DATA_KEY, SALT);
    if (number < 0 || number > UINT32_MAX || counter < 0 || counter > UINT32_MAX)
        return PyErr_Format(PyExc_OverflowError, "a key's number and a counter have 32 bits");
    PyObject *hidden = PySequence_Tuple(all_hidden), *names = hidden ? PySequence_Tuple(all_names) : NULL;
    PyObject *values = names ? PySequence_Tuple(all_values) : NULL, *batch = NULL;
    if (values)
        batch = seal_tuples(hidden, names, values, key, (uint32_t)number, counter, salt);
    Py_XDECREF(hidden);
    Py_XDECREF(names);
    Py_XDECREF(values);
    return batch;
}

/* Bloom filter */

/* The filter is much larger than the CPU cache, so prefetch all bits before reading any. */
static int call_for(PyObject *names, const Py_buffer *bits)
{
    size_t mask = 8 * (size_t)bits->len - 1;
    for (Py_ssize_t at = 0; at < PyTuple_GET_SIZE(names); at++) {
        PyObject *name = PyTuple_GET_ITEM(names, at);
        if (!PyBytes_CheckExact(name)) { /* hashing bytes cannot fail */
            PyErr_SetString(PyExc_TypeError, "a name is bytes");
            return 0;
        }
        Py_hash_t hash = PyObject_Hash(name);
        __builtin_prefetch((uint8_t *)bits->buf + (((size_t)hash & mask) >> 3));
    }
    return 1;
}

/* Set the bit for every key or, if `absent` is given, collect the keys whose bit is not set. */
static int visit(PyObject *args, PyObject *absent)
{
    PyObject *all, *names;
    Py_buffer bits;
    if (!PyArg_ParseTuple(args, "Ow*", &all, &bits))
        return 0;
    int done = bits.len > 0 && !(bits.len & (bits.len - 1));
    if (!done)
        PyErr_SetString(PyExc_ValueError, "wants 2^n bits");
    names = done ? PySequence_Tuple(all) : NULL;
    done = names && call_for(names, &bits);
    size_t mask = 8 * (size_t)bits.len - 1;
    for (Py_ssize_t at = 0; done && at < PyTuple_GET_SIZE(names); at++) {
        PyObject *name = PyTuple_GET_ITEM(names, at);
        size_t bit = (size_t)PyObject_Hash(name) & mask;
        uint8_t *byte = (uint8_t *)bits.buf + (bit >> 3), one = (uint8_t)(1 << (bit & 7));
        if (!absent)
            *byte |= one;
        else if (!(*byte & one))
            done = PySet_Add(absent, name) == 0;
    }
    Py_XDECREF(names);
    PyBuffer_Release(&bits);
    return done;
}

static PyObject *unmarked(PyObject *module, PyObject *args)
{
    PyObject *absent = PySet_New(NULL);
    if (absent && !visit(args, absent))
        Py_CLEAR(absent);
    return absent;
}

static PyObject *mark(PyObject *module, PyObject *args)
{
    return visit(args, NULL) ? Py_NewRef(Py_None) : NULL;
}

static PyMethodDef functions[] = {
    {"opaque_names", opaque_names, METH_VARARGS, NULL},
    {"sealed_rows", sealed_rows, METH_VARARGS, NULL},
    {"unmarked", unmarked, METH_VARARGS, NULL},
    {"mark", mark, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_rows", .m_size = 0, .m_methods = functions};

/* openssl.cnf may disable this cipher. The Python fallback is then used, with its bundled OpenSSL. */
static int can_seal(void)
{
    const uint8_t key[DATA_KEY] = {0}, nonce[COUNTER + SALT] = {0};
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    int can = context && EVP_EncryptInit_ex(context, EVP_aes_256_gcm(), NULL, key, nonce) == 1;
    EVP_CIPHER_CTX_free(context);
    ERR_clear_error();
    return can;
}

PyMODINIT_FUNC PyInit__rows(void)
{
    if (!can_seal())
        return PyErr_Format(PyExc_ImportError, "libcrypto has no AES-256-GCM here");
    return PyModuleDef_Init(&definition);
}
