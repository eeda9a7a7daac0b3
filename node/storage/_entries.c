/* In-memory table rows: look up and replace entries in a bucket.

   Optional accelerator (PEP 399) for `paged_table`; tests check that both give the same results.
   Every payment looks up and changes two rows among up to a million accounts. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdint.h>
#include <string.h>

enum { PAGES = 256, PARTS = 2048, PART_SHIFT = 5, NAME = 20, HEAD = NAME + 4 };

static const uint32_t GONE = 0xffffffff;

static uint32_t row_size(const uint8_t *entry)
{
    const uint8_t *length = entry + NAME;
    return (uint32_t)length[0] << 24 | (uint32_t)length[1] << 16 | (uint32_t)length[2] << 8 | length[3];
}

static Py_ssize_t part_of(const uint8_t *name)
{
    return (name[1] << 8 | name[2]) >> PART_SHIFT;
}

/* Return a borrowed reference to the key's page, or NULL with an exception set. */
static PyObject *page_of(PyObject *pages, const uint8_t *name)
{
    PyObject *page = PyList_GetItem(pages, name[0]);
    if (page && !(PyList_Check(page) && (PyList_GET_SIZE(page) == 0 || PyList_GET_SIZE(page) == PARTS))) {
        PyErr_Format(PyExc_ValueError, "a page is a list of no parts, or of %d", PARTS);
        return NULL;
    }
    return page;
}

/* Find the offset and length of a key's entry in a bucket. If it is absent, the offset is the
   bucket's end and the length is 0. An entry that overruns its bucket is a broken invariant:
   return -1 with an exception set. */
static Py_ssize_t find(PyObject *part, const uint8_t *name, Py_ssize_t *at)
{
    if (!PyBytes_Check(part)) {
        PyErr_SetString(PyExc_TypeError, "a part is bytes");
        return -1;
    }
    const uint8_t *entries = (const uint8_t *)PyBytes_AS_STRING(part);
    Py_ssize_t size = PyBytes_GET_SIZE(part), entry;
    for (*at = 0; *at < size; *at += entry) {
        entry = size - *at < HEAD ? -1 : HEAD + (Py_ssize_t)row_size(entries + *at);
        if (entry < 0 || entry > size - *at) {
            PyErr_SetString(PyExc_ValueError, "an entry in memory is cut");
            return -1;
        }
        if (!memcmp(entries + *at, name, NAME))
            return entry;
    }
    return 0;
}

/* Return the row for a key, None if it is absent, or NULL with an exception set. */
static PyObject *found(PyObject *pages, const uint8_t *name)
{
    Py_ssize_t at;
    PyObject *page = page_of(pages, name);
    if (!page)
        return NULL;
    if (!PyList_GET_SIZE(page))
        Py_RETURN_NONE;
    PyObject *part = PyList_GET_ITEM(page, part_of(name));
    Py_ssize_t entry = find(part, name, &at);
    if (entry < 0)
        return NULL;
    if (!entry)
        Py_RETURN_NONE;
    return PyBytes_FromStringAndSize(PyBytes_AS_STRING(part) + at + HEAD, entry - HEAD);
}

static PyObject *row_of(PyObject *module, PyObject *args)
{
    PyObject *pages;
    const char *name;
    Py_ssize_t size;
    if (!PyArg_ParseTuple(args, "O!y#", &PyList_Type, &pages, &name, &size))
        return NULL;
    if (size != NAME)
        return PyErr_Format(PyExc_ValueError, "a name is %d bytes", NAME);
    return found(pages, (const uint8_t *)name);
}

/* With a million accounts, both a bucket and the pointer to it miss the CPU cache. Prefetching
   both a few keys ahead halves the lookup time. */
enum { AHEAD = 16, LINE = 64, LINES = 5 };

static const uint8_t *name_in(PyObject *key)
{
    return (const uint8_t *)PyBytes_AS_STRING(key) + 1;
}

static void ask_for(PyObject *pages, const uint8_t *name, int is_known)
{
    PyObject *page = PyList_GET_ITEM(pages, name[0]);
    if (!PyList_Check(page) || PyList_GET_SIZE(page) != PARTS)
        return;
    PyObject **part = &((PyListObject *)page)->ob_item[part_of(name)];
    if (!is_known)
        __builtin_prefetch(part);
    for (int line = 0; is_known && line < LINES; line++)
        __builtin_prefetch((const char *)*part + line * LINE);
}

static PyObject *rows_of(PyObject *module, PyObject *args)
{
    PyObject *pages, *keys;
    if (!PyArg_ParseTuple(args, "O!O!", &PyList_Type, &pages, &PyList_Type, &keys))
        return NULL;
    if (PyList_GET_SIZE(pages) != PAGES)
        return PyErr_Format(PyExc_ValueError, "a table has %d pages", PAGES);
    Py_ssize_t count = PyList_GET_SIZE(keys);
    for (Py_ssize_t next = 0; next < count; next++) {
        PyObject *key = PyList_GET_ITEM(keys, next);
        if (!PyBytes_Check(key) || PyBytes_GET_SIZE(key) != 1 + NAME)
            return PyErr_Format(PyExc_ValueError, "a key is a letter and %d bytes", NAME);
    }
    PyObject *rows = PyDict_New();
    for (Py_ssize_t next = 0; rows && next < count; next++) {
        if (next + 2 * AHEAD < count)
            ask_for(pages, name_in(PyList_GET_ITEM(keys, next + 2 * AHEAD)), 0);
        if (next + AHEAD < count)
            ask_for(pages, name_in(PyList_GET_ITEM(keys, next + AHEAD)), 1);
        PyObject *key = PyList_GET_ITEM(keys, next), *row = found(pages, name_in(key));
        if (!row || (row != Py_None && PyDict_SetItem(rows, key, row) < 0))
            Py_CLEAR(rows);
        Py_XDECREF(row);
    }
    return rows;
}

/* Allocate the buckets of an empty page. Return 0 with an exception set on failure. */
static int open_page(PyObject *page)
{
    PyObject *nothing = PyBytes_FromStringAndSize(NULL, 0);
    int good = nothing != NULL;
    for (int part = 0; good && part < PARTS; part++)
        good = PyList_Append(page, nothing) == 0;
    Py_XDECREF(nothing);
    return good;
}

/* Replace the key's entry with `size` bytes, which are a new entry or empty. Return 0 with an
   exception set on failure. */
static int exchange(PyObject *page, const uint8_t *name, const uint8_t *entry, Py_ssize_t size)
{
    Py_ssize_t number = part_of(name), at;
    PyObject *part = PyList_GET_ITEM(page, number);
    Py_ssize_t old = find(part, name, &at);
    if (old < 0)
        return 0;
    Py_ssize_t whole = PyBytes_GET_SIZE(part);
    PyObject *changed = PyBytes_FromStringAndSize(NULL, whole - old + size);
    if (!changed)
        return 0;
    char *to = PyBytes_AS_STRING(changed);
    const char *from = PyBytes_AS_STRING(part);
    memcpy(to, from, (size_t)at);
    memcpy(to + at, entry, (size_t)size);
    memcpy(to + at + size, from + at + old, (size_t)(whole - at - old));
    return PyList_SetItem(page, number, changed) == 0;
}

/* Return the length of the entry that starts here and report whether it is a deletion. Return -1
   with an exception set if it is truncated. */
static Py_ssize_t entry_at(const uint8_t *at, const uint8_t *end, int *gone)
{
    *gone = end - at >= HEAD && row_size(at) == GONE;
    if (end - at >= HEAD && (*gone || end - at - HEAD >= (Py_ssize_t)row_size(at)))
        return *gone ? HEAD : HEAD + (Py_ssize_t)row_size(at);
    PyErr_SetString(PyExc_ValueError, "an entry is cut");
    return -1;
}

static PyObject *rows_in(PyObject *module, PyObject *entries)
{
    if (!PyBytes_Check(entries))
        return PyErr_Format(PyExc_TypeError, "wants bytes");
    const uint8_t *at = (const uint8_t *)PyBytes_AS_STRING(entries), *end = at + PyBytes_GET_SIZE(entries);
    PyObject *rows = PyList_New(0);
    while (rows && at < end) {
        int gone;
        Py_ssize_t size = entry_at(at, end, &gone);
        PyObject *row = size < 0 ? NULL
                        : gone   ? Py_BuildValue("(y#O)", (const char *)at, (Py_ssize_t)NAME, Py_None)
                                 : Py_BuildValue("(y#y#)", (const char *)at, (Py_ssize_t)NAME, (const char *)at + HEAD, size - HEAD);
        if (!row || PyList_Append(rows, row) < 0)
            Py_CLEAR(rows);
        Py_XDECREF(row);
        at += size;
    }
    return rows;
}

/* Return the next entry, or the end if the header is truncated. */
static const uint8_t *next_of(const uint8_t *at, const uint8_t *end)
{
    Py_ssize_t row = end - at < HEAD || row_size(at) == GONE ? 0 : (Py_ssize_t)row_size(at);
    return end - at < HEAD + row + HEAD ? end : at + HEAD + row;
}

static const uint8_t *skip(const uint8_t *at, const uint8_t *end, int entries)
{
    for (; entries; entries--)
        at = next_of(at, end);
    return at;
}

static PyObject *take_in(PyObject *module, PyObject *args)
{
    PyObject *pages;
    const char *entries, *wanted;
    Py_ssize_t size, flags;
    if (!PyArg_ParseTuple(args, "O!y#y#", &PyList_Type, &pages, &entries, &size, &wanted, &flags))
        return NULL;
    if (flags != PAGES)
        return PyErr_Format(PyExc_ValueError, "wants a byte for each of %d pages", PAGES);
    if (PyList_GET_SIZE(pages) != PAGES)
        return PyErr_Format(PyExc_ValueError, "a table has %d pages", PAGES);
    const uint8_t *at = (const uint8_t *)entries, *end = at + size, *near = skip(at, end, AHEAD), *far = skip(near, end, AHEAD);
    while (at < end) {
        int gone;
        Py_ssize_t entry = entry_at(at, end, &gone);
        if (entry < 0)
            return NULL;
        if (far < end)
            ask_for(pages, far, 0);
        if (near < end)
            ask_for(pages, near, 1);
        near = next_of(near, end);
        far = next_of(far, end);
        if (wanted[at[0]]) {
            PyObject *page = page_of(pages, at);
            if (!page || (!PyList_GET_SIZE(page) && !open_page(page)) || !exchange(page, at, at, gone ? 0 : entry))
                return NULL;
        }
        at += entry;
    }
    Py_RETURN_NONE;
}

static PyMethodDef functions[] = {
    {"row_of", row_of, METH_VARARGS, NULL},
    {"rows_of", rows_of, METH_VARARGS, NULL},
    {"rows_in", rows_in, METH_O, NULL},
    {"take_in", take_in, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_entries", .m_size = 0, .m_methods = functions};

PyMODINIT_FUNC PyInit__entries(void)
{
    return PyModuleDef_Init(&definition);
}
