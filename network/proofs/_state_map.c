/* The state map's tree nodes and account leaves.

   This is a PEP 399 accelerator. `state_map` has a Python fallback, and tests check that both
   give the same results. With a million accounts, a block changes thousands of uncached buckets,
   so memory access dominates. Each bucket is therefore read once, written once and freed without
   a lookup.

   Nodes are immutable once their layer is built. A layer creates new nodes on the paths to its
   keys and shares all others with its parent. It needs no reference counts, because it records
   the nodes that it created and the nodes that it replaced. The former are freed if the layer is
   dropped, and the latter if it is committed. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "../wire/_sha256.h"

enum { HASH = 32, ENTRY = 2 * HASH, BUCKET_KEYS_MAX = 32, FANOUT = 16 };

static const char BUCKET_PREFIX[] = "\x11tallystick/bucket", INNER_PREFIX[] = "\x10tallystick/inner";
static const char LEAF_PREFIX[] = "\x0ftallystick/leaf", BLIND_PREFIX[] = "\x10tallystick/blind";

/* -- Nodes -- */

/* A tree node. NULL is an empty bucket. */
typedef struct {
    uint64_t keys;   /* keys below this node; a bucket has at most BUCKET_KEYS_MAX */
    uint8_t bytes[]; /* a bucket's sorted entries, or an inner node's child hashes and then child pointers */
} node;

enum { HASHES = FANOUT * HASH, INNER = HASHES + FANOUT * sizeof(node *) };

static uint64_t keys_of(const node *at)
{
    return at ? at->keys : 0;
}

static int is_inner(const node *at)
{
    return keys_of(at) > BUCKET_KEYS_MAX;
}

static node **children_of(node *inner)
{
    return (node **)(inner->bytes + HASHES);
}

static int nibble_of(const uint8_t *key, int depth)
{
    return depth & 1 ? key[depth / 2] & 15 : key[depth / 2] >> 4;
}

static uint64_t read_number(const uint8_t *from)
{
    uint64_t number = 0;
    for (int byte = 0; byte < 8; byte++)
        number = number << 8 | from[byte];
    return number;
}

static void write_number(uint64_t number, int size, uint8_t *to)
{
    for (int byte = size; byte--; number >>= 8)
        to[byte] = (uint8_t)number;
}

/* Describe the bytes to hash for a node. `count` is an 8-byte scratch buffer. */
static sha256_message message_of(const node *at, uint8_t *hash, uint8_t *count)
{
    if (!is_inner(at))
        return (sha256_message){hash, 2, {{BUCKET_PREFIX, sizeof BUCKET_PREFIX - 1}, {at ? at->bytes : NULL, keys_of(at) * ENTRY}}};
    write_number(at->keys, 8, count);
    return (sha256_message){hash, 3, {{INNER_PREFIX, sizeof INNER_PREFIX - 1}, {count, 8}, {at->bytes, HASHES}}};
}

typedef struct {
    node **nodes;
    size_t count, room;
} list;

/* Grow an array to fit one more item. Returns NULL if out of memory. */
static void *with_room(void *items, size_t count, size_t *room, size_t item)
{
    if (count < *room)
        return items;
    size_t more = *room ? 2 * *room : 64;
    void *grown = PyMem_RawRealloc(items, more * item);
    if (grown)
        *room = more;
    return grown;
}

static int append(list *to, node *one)
{
    node **nodes = with_room(to->nodes, to->count, &to->room, sizeof *nodes);
    if (!nodes)
        return 0;
    to->nodes = nodes;
    to->nodes[to->count++] = one;
    return 1;
}

/* Free lists. Each block needs about as many nodes, of the same sizes, as the previous one
   freed, and a general allocator would coalesce and split them again. Protected by the GIL. */
enum { SPARE_BYTES_MAX = 4 << 20 };
static list spare[BUCKET_KEYS_MAX + 2]; /* indexed by key count; the last is for inner nodes */
static size_t spare_bytes;

static list *spare_of(uint64_t keys)
{
    return &spare[keys > BUCKET_KEYS_MAX ? BUCKET_KEYS_MAX + 1 : keys];
}

static size_t size_of(uint64_t keys)
{
    return sizeof(node) + (keys > BUCKET_KEYS_MAX ? INNER : keys * ENTRY);
}

/* Prefetch the next free node, which has left the CPU caches. With a million keys, those cache
   misses would cost a tenth of the time per changed key. */
static void ask_for(const node *spare, size_t size)
{
    for (size_t line = 0; line < size; line += 64)
        __builtin_prefetch((const char *)spare + line, 1);
}

static node *allocate(uint64_t keys)
{
    list *from = spare_of(keys);
    node *new;
    if (from->count) {
        new = from->nodes[--from->count];
        spare_bytes -= size_of(keys);
        if (from->count)
            ask_for(from->nodes[from->count - 1], size_of(keys));
    } else if (!(new = PyMem_RawMalloc(size_of(keys))))
        return NULL;
    new->keys = keys;
    return new;
}

static void release(node *one)
{
    size_t size = size_of(one->keys);
    if (spare_bytes + size <= SPARE_BYTES_MAX && append(spare_of(one->keys), one))
        spare_bytes += size;
    else
        PyMem_RawFree(one);
}

static void release_all(node *top)
{
    if (!top)
        return;
    if (is_inner(top))
        for (int nibble = 0; nibble < FANOUT; nibble++)
            release_all(children_of(top)[nibble]);
    release(top);
}

static void clear(list *of, int with_nodes)
{
    while (with_nodes && of->count)
        release(of->nodes[--of->count]);
    PyMem_RawFree(of->nodes);
    *of = (list){NULL, 0, 0};
}

/* -- Layers -- */

/* A node's hash is stored in its parent, or is the root hash. */
typedef struct {
    node *of;
    uint8_t *place;
    int depth;
} hash;

enum { TOGETHER = 64 };

typedef struct layer {
    PyObject_HEAD
    struct layer *parent; /* NULL if the layer is or was committed */
    int is_past;          /* superseded by a later commit, which owns its nodes */
    node *top;
    uint64_t size;
    uint8_t root[HASH];
    list made, replaced; /* a node can be in both lists */
    sha256_message buckets[TOGETHER]; /* the first `ready` are waiting to be hashed */
    size_t ready;
    hash *hashes; /* inner nodes depend on their children, so they are hashed level by level */
    size_t waiting, room;
} layer;

typedef struct {
    uint64_t head;             /* the key's first bytes, which decide almost all comparisons */
    const uint8_t *key, *leaf; /* a NULL leaf deletes the key */
} change;

static int by_key(const void *one, const void *other)
{
    const change *left = one, *right = other;
    if (left->head != right->head)
        return left->head < right->head ? -1 : 1;
    return memcmp(left->key, right->key, HASH);
}

static node *new_node(layer *self, uint64_t keys)
{
    node *new = allocate(keys);
    if (new && !append(&self->made, new)) {
        release(new);
        return NULL;
    }
    return new;
}

/* Buckets depend on no other hash, so hash them in small batches while they are still cached. */
static void hash_buckets(layer *self)
{
    sha256_all(self->buckets, self->ready);
    self->ready = 0;
}

static int needs_hash(layer *self, node *of, int depth, uint8_t *place)
{
    if (!is_inner(of)) {
        self->buckets[self->ready++] = message_of(of, place, NULL);
        if (self->ready == TOGETHER)
            hash_buckets(self);
        return 1;
    }
    hash *hashes = with_room(self->hashes, self->waiting, &self->room, sizeof *hashes);
    if (!hashes)
        return 0;
    self->hashes = hashes;
    self->hashes[self->waiting++] = (hash){of, place, depth};
    return 1;
}

/* Hash the deepest nodes first, because their parents contain their hashes. */
static void make_hashes(layer *self)
{
    int depth = 0;
    hash_buckets(self);
    for (size_t at = 0; at < self->waiting; at++)
        if (self->hashes[at].depth > depth)
            depth = self->hashes[at].depth;
    for (; depth >= 0; depth--) {
        sha256_message messages[TOGETHER];
        uint8_t counts[TOGETHER][8];
        size_t count = 0;
        for (size_t at = 0; at < self->waiting; at++) {
            const hash *next = &self->hashes[at];
            if (next->depth != depth)
                continue;
            messages[count] = message_of(next->of, next->place, counts[count]);
            if (++count == TOGETHER) {
                sha256_all(messages, count);
                count = 0;
            }
        }
        sha256_all(messages, count);
    }
}

static void forget_hashes(layer *self)
{
    PyMem_RawFree(self->hashes);
    self->hashes = NULL;
    self->waiting = self->room = 0;
}

/* The functions below store a subtree at `at`, and return 0 if out of memory. The subtree's
   parent requests its hash. */

static int build(layer *self, const uint8_t *entries, size_t count, int depth, node **at)
{
    node *new = NULL;
    if (count > BUCKET_KEYS_MAX) {
        if (!(new = new_node(self, count)))
            return 0;
        for (int nibble = 0; nibble < FANOUT; nibble++) {
            size_t here = 0;
            while (here < count && nibble_of(entries + here * ENTRY, depth) == nibble)
                here++;
            node **child = &children_of(new)[nibble];
            if (!build(self, entries, here, depth + 1, child) || !needs_hash(self, *child, depth + 1, new->bytes + nibble * HASH))
                return 0;
            entries += here * ENTRY;
            count -= here;
        }
    } else if (count) {
        if (!(new = new_node(self, count)))
            return 0;
        memcpy(new->bytes, entries, count * ENTRY);
    }
    *at = new;
    return 1;
}

/* Return a pointer to a key's leaf in a bucket, or NULL if the key is absent. */
static const uint8_t *leaf_in(const node *bucket, const change *of)
{
    for (uint64_t entry = 0; entry < keys_of(bucket); entry++) {
        const uint8_t *key = bucket->bytes + entry * ENTRY;
        if (read_number(key) == of->head && !memcmp(key, of->key, HASH))
            return key + HASH;
    }
    return NULL;
}

static int exchange_leaf(layer *self, const uint8_t *leaf, const uint8_t *by, node **at)
{
    node *old = *at, *new;
    if (!memcmp(leaf, by, HASH))
        return 1;
    if (!(new = new_node(self, old->keys)) || !append(&self->replaced, old))
        return 0;
    memcpy(new->bytes, old->bytes, old->keys * ENTRY);
    memcpy(new->bytes + (leaf - old->bytes), by, HASH);
    *at = new;
    return 1;
}

/* Stores nothing if the changes have no effect. */
static int change_bucket(layer *self, const change *changes, size_t count, int depth, node **at)
{
    node *old = *at;
    const uint8_t *leaf = count == 1 && changes->leaf ? leaf_in(old, changes) : NULL;
    if (leaf) /* the common case: an existing account */
        return exchange_leaf(self, leaf, changes->leaf, at);
    uint8_t few[2 * BUCKET_KEYS_MAX * ENTRY], *entries = few, *to;
    size_t held = keys_of(old);
    if (held + count > 2 * BUCKET_KEYS_MAX && !(entries = PyMem_RawMalloc((held + count) * ENTRY)))
        return 0;
    to = entries;
    const uint8_t *from = old ? old->bytes : entries, *end = from + held * ENTRY;
    for (const change *next = changes; next < changes + count; next++) {
        const uint8_t *start = from;
        int order = 1;
        while (from < end && (order = memcmp(from, next->key, HASH)) < 0)
            from += ENTRY;
        if (from > start)
            memcpy(to, start, (size_t)(from - start));
        to += from - start;
        if (from < end && order == 0)
            from += ENTRY;
        if (next->leaf) {
            memcpy(to, next->key, HASH);
            memcpy(to + HASH, next->leaf, HASH);
            to += ENTRY;
        }
    }
    if (from < end)
        memcpy(to, from, (size_t)(end - from));
    size_t now = (size_t)(to - entries + (end - from)) / ENTRY;
    int done = now == held && (!held || memcmp(entries, old->bytes, held * ENTRY) == 0);
    if (!done)
        done = (!old || append(&self->replaced, old)) && build(self, entries, now, depth, at);
    if (entries != few)
        PyMem_RawFree(entries);
    return done;
}

/* Merge an inner node that has few enough keys to be a bucket. Its children must be buckets. */
static int merge(layer *self, node *inner, uint64_t keys, int depth, node **at)
{
    uint8_t entries[BUCKET_KEYS_MAX * ENTRY], *to = entries;
    for (int nibble = 0; nibble < FANOUT; nibble++) {
        node *child = children_of(inner)[nibble];
        if (!child)
            continue;
        if (!append(&self->replaced, child))
            return 0;
        memcpy(to, child->bytes, child->keys * ENTRY);
        to += child->keys * ENTRY;
    }
    return append(&self->replaced, inner) && build(self, entries, keys, depth, at);
}

static int change_subtree(layer *self, const change *changes, size_t count, int depth, node **at)
{
    node *old = *at, *new = NULL;
    if (!is_inner(old))
        return change_bucket(self, changes, count, depth, at);
    uint64_t keys = old->keys;
    for (size_t here; count; changes += here, count -= here) {
        int nibble = nibble_of(changes->key, depth);
        for (here = 1; here < count && nibble_of(changes[here].key, depth) == nibble;)
            here++;
        node *before = children_of(old)[nibble], *after = before;
        if (!change_subtree(self, changes, here, depth + 1, &after))
            return 0;
        if (after == before)
            continue;
        if (!new) {
            if (!append(&self->replaced, old) || !(new = new_node(self, old->keys)))
                return 0;
            memcpy(new->bytes, old->bytes, INNER);
        }
        keys += keys_of(after) - keys_of(before);
        children_of(new)[nibble] = after;
        if (!needs_hash(self, after, depth + 1, new->bytes + nibble * HASH))
            return 0;
    }
    if (!new)
        return 1;
    if (keys <= BUCKET_KEYS_MAX)
        return merge(self, new, keys, depth, at);
    new->keys = keys;
    *at = new;
    return 1;
}

/* -- Python interface -- */

static int is_hash(PyObject *object)
{
    return PyBytes_CheckExact(object) && PyBytes_GET_SIZE(object) == HASH;
}

static const uint8_t *bytes_of(PyObject *object)
{
    return (const uint8_t *)PyBytes_AS_STRING(object);
}

/* Return whether the nodes that a layer shares still exist. Sets an exception if not. */
static int stands(const layer *self)
{
    while (self->parent)
        self = self->parent;
    if (self->is_past)
        PyErr_SetString(PyExc_ValueError, "the layer is based on a map that was never committed");
    return !self->is_past;
}

static PyObject *layer_new(PyTypeObject *type, PyObject *args, PyObject *names)
{
    if (PyTuple_GET_SIZE(args) || (names && PyDict_GET_SIZE(names)))
        return PyErr_Format(PyExc_TypeError, "an empty map takes no arguments");
    layer *self = (layer *)type->tp_alloc(type, 0);
    if (self)
        sha256_all(&(sha256_message){self->root, 1, {{BUCKET_PREFIX, sizeof BUCKET_PREFIX - 1}}}, 1);
    return (PyObject *)self;
}

static void layer_dealloc(layer *self)
{
    PyTypeObject *type = Py_TYPE(self);
    if (!self->parent)
        release_all(self->top);
    clear(&self->made, 1);
    clear(&self->replaced, 0);
    forget_hashes(self);
    Py_XDECREF(self->parent);
    type->tp_free(self);
    Py_DECREF(type);
}

static PyObject *layer_written(layer *self, PyObject *writes)
{
    /* The keys are unique. No Python code runs below, so none can be removed in the meantime. */
    PyObject *ours = PyDict_Check(writes) ? Py_NewRef(writes) : PyObject_CallOneArg((PyObject *)&PyDict_Type, writes), *key, *leaf;
    if (!ours)
        return NULL;
    size_t count = 0;
    change *changes = NULL;
    layer *new = NULL;
    if (!stands(self))
        goto end;
    new = (layer *)Py_TYPE(self)->tp_alloc(Py_TYPE(self), 0);
    changes = new ? PyMem_RawMalloc((size_t)PyDict_GET_SIZE(ours) * sizeof *changes) : NULL;
    if (!changes) {
        PyErr_NoMemory();
        Py_CLEAR(new);
        goto end;
    }
    for (Py_ssize_t at = 0; PyDict_Next(ours, &at, &key, &leaf); count++) {
        if (!is_hash(key) || !(leaf == Py_None || is_hash(leaf))) {
            PyErr_SetString(PyExc_ValueError, "a hash is not 32 bytes");
            Py_CLEAR(new);
            goto end;
        }
        changes[count] = (change){read_number(bytes_of(key)), bytes_of(key), leaf == Py_None ? NULL : bytes_of(leaf)};
    }
    new->parent = (layer *)Py_NewRef(self);
    new->top = self->top;
    memcpy(new->root, self->root, HASH);
    qsort(changes, count, sizeof *changes, by_key);
    if (count && !(change_subtree(new, changes, count, 0, &new->top) && (new->top == self->top || needs_hash(new, new->top, 0, new->root)))) {
        PyErr_NoMemory();
        Py_CLEAR(new);
        goto end;
    }
    make_hashes(new);
    forget_hashes(new);
    new->size = keys_of(new->top);
end:
    PyMem_RawFree(changes);
    Py_DECREF(ours);
    return (PyObject *)new;
}

static PyObject *layer_commit(layer *self, PyObject *none)
{
    layer *parent = self->parent;
    if (!parent || parent->parent || parent->is_past)
        return PyErr_Format(PyExc_ValueError, "the layer does not sit directly on a committed map");
    clear(&self->made, 0);
    clear(&self->replaced, 1);
    parent->top = NULL;
    parent->is_past = 1;
    self->parent = NULL;
    Py_DECREF(parent);
    Py_RETURN_NONE;
}

static PyObject *layer_path(layer *self, PyObject *key_hash)
{
    if (!is_hash(key_hash))
        return PyErr_Format(PyExc_ValueError, "a hash is not 32 bytes");
    if (!stands(self))
        return NULL;
    /* Copy first: creating a list or tuple can trigger the GC, which can run code that commits a
       layer and frees these nodes. */
    struct {
        uint64_t keys;
        uint8_t siblings[HASHES - HASH];
    } way[2 * HASH];
    uint8_t bucket[BUCKET_KEYS_MAX * ENTRY];
    node *at = self->top;
    int deep = 0;
    for (; is_inner(at); deep++) {
        int nibble = nibble_of(bytes_of(key_hash), deep), before = nibble * HASH;
        way[deep].keys = at->keys;
        memcpy(way[deep].siblings, at->bytes, (size_t)before);
        memcpy(way[deep].siblings + before, at->bytes + before + HASH, sizeof way->siblings - (size_t)before);
        at = children_of(at)[nibble];
    }
    Py_ssize_t size = (Py_ssize_t)keys_of(at) * ENTRY;
    if (at)
        memcpy(bucket, at->bytes, (size_t)size);
    PyObject *steps = PyList_New(0);
    for (int depth = 0; steps && depth < deep; depth++) {
        PyObject *step = Py_BuildValue("Ky#", (unsigned long long)way[depth].keys, way[depth].siblings, (Py_ssize_t)sizeof way->siblings);
        if (!step || PyList_Append(steps, step) < 0)
            Py_CLEAR(steps);
        Py_XDECREF(step);
    }
    return steps ? Py_BuildValue("y#N", (char *)bucket, size, steps) : NULL;
}

static PyObject *layer_parent(layer *self, void *none)
{
    return Py_NewRef(self->parent ? (PyObject *)self->parent : Py_None);
}

static PyObject *layer_root(layer *self, void *none)
{
    return PyBytes_FromStringAndSize((char *)self->root, HASH);
}

static PyObject *layer_size(layer *self, void *none)
{
    return PyLong_FromUnsignedLongLong(self->size);
}

/* A batch of accounts to hash. Keys and blinding values go first, because the leaf hash covers
   the blinding value. */
typedef struct {
    size_t count;
    PyObject *keys[TOGETHER], *leaves[TOGETHER];
    sha256_message first[2 * TOGETHER], last[TOGETHER];
    uint8_t blinds[TOGETHER][HASH], lengths[TOGETHER][2], heights[TOGETHER][8];
} blinding;

/* Hash the batch and, unless the dictionary is NULL, store the results in it. Returns 0 with an
   exception set on failure. */
static int finish(blinding *of, PyObject *hashes)
{
    int good = hashes != NULL;
    if (good) {
        sha256_all(of->first, 2 * of->count);
        sha256_all(of->last, of->count);
    }
    for (size_t at = 0; at < of->count; at++) {
        good = good && PyDict_SetItem(hashes, of->keys[at], of->leaves[at]) == 0;
        Py_DECREF(of->keys[at]);
        Py_DECREF(of->leaves[at]);
    }
    of->count = 0;
    return good;
}

static PyObject *blinded_leaves(PyObject *module, PyObject *records)
{
    if (!PyList_Check(records))
        return PyErr_Format(PyExc_TypeError, "expected a list of tuples");
    blinding now;
    now.count = 0;
    PyObject *hashes = PyDict_New();
    for (Py_ssize_t next = 0; hashes && next < PyList_GET_SIZE(records); next++) {
        const char *key, *value, *seed;
        Py_ssize_t key_size, value_size, seed_size;
        PyObject *record = PyList_GET_ITEM(records, next), *number;
        if (!PyTuple_Check(record)) {
            PyErr_SetString(PyExc_TypeError, "expected a list of tuples");
            Py_CLEAR(hashes);
            break;
        }
        if (!PyArg_ParseTuple(record, "y#y#y#O!", &key, &key_size, &value, &value_size, &seed, &seed_size, &PyLong_Type, &number)) {
            Py_CLEAR(hashes);
            break;
        }
        unsigned long long height = PyLong_AsUnsignedLongLong(number);
        if (height == (unsigned long long)-1 && PyErr_Occurred()) {
            Py_CLEAR(hashes);
            break;
        }
        if (key_size > UINT16_MAX) {
            PyErr_SetString(PyExc_OverflowError, "a key is longer than 65,535 bytes");
            Py_CLEAR(hashes);
            break;
        }
        PyObject *key_hash = PyBytes_FromStringAndSize(NULL, HASH), *leaf = PyBytes_FromStringAndSize(NULL, HASH);
        if (!key_hash || !leaf) {
            Py_XDECREF(key_hash);
            Py_XDECREF(leaf);
            Py_CLEAR(hashes);
            break;
        }
        size_t at = now.count++;
        uint8_t *blind = now.blinds[at], *length = now.lengths[at], *written_at = now.heights[at];
        write_number(height, 8, written_at);
        write_number((uint64_t)key_size, 2, length);
        now.keys[at] = key_hash;
        now.leaves[at] = leaf;
        now.first[2 * at] = (sha256_message){(uint8_t *)bytes_of(key_hash), 1, {{key, (size_t)key_size}}};
        now.first[2 * at + 1] = (sha256_message){
            blind, 3, {{BLIND_PREFIX, sizeof BLIND_PREFIX - 1}, {seed, (size_t)seed_size}, {written_at, 8}}};
        now.last[at] = (sha256_message){
            (uint8_t *)bytes_of(leaf),
            5,
            {{LEAF_PREFIX, sizeof LEAF_PREFIX - 1}, {blind, HASH}, {length, 2}, {key, (size_t)key_size}, {value, (size_t)value_size}}};
        if (now.count == TOGETHER && !finish(&now, hashes))
            Py_CLEAR(hashes);
    }
    if (!finish(&now, hashes))
        Py_CLEAR(hashes);
    return hashes;
}

static PyMethodDef layer_methods[] = {
    {"written", (PyCFunction)layer_written, METH_O, NULL},
    {"commit", (PyCFunction)layer_commit, METH_NOARGS, NULL},
    {"path", (PyCFunction)layer_path, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyGetSetDef layer_attributes[] = {
    {"parent", (getter)layer_parent, NULL, NULL, NULL},
    {"root", (getter)layer_root, NULL, NULL, NULL},
    {"size", (getter)layer_size, NULL, NULL, NULL},
    {NULL, NULL, NULL, NULL, NULL},
};

static PyType_Slot layer_slots[] = {
    {Py_tp_new, layer_new},
    {Py_tp_dealloc, layer_dealloc},
    {Py_tp_methods, layer_methods},
    {Py_tp_getset, layer_attributes},
    {0, NULL},
};

static PyType_Spec layer_type = {
    .name = "tallystick.network.proofs._state_map.Layer",
    .basicsize = sizeof(layer),
    .flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_IMMUTABLETYPE,
    .slots = layer_slots,
};

static int add_types(PyObject *module)
{
    PyObject *type = PyType_FromModuleAndSpec(module, &layer_type, NULL);
    int added = type ? PyModule_AddType(module, (PyTypeObject *)type) : -1;
    Py_XDECREF(type);
    return added;
}

static PyMethodDef functions[] = {
    {"blinded_leaves", blinded_leaves, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {{Py_mod_exec, add_types}, {0, NULL}};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "_state_map", .m_size = 0, .m_methods = functions, .m_slots = slots};

PyMODINIT_FUNC PyInit__state_map(void)
{
    return PyModuleDef_Init(&definition);
}
