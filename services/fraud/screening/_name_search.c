/* The two loops of a name search that visit thousands of items.

   This is a PEP 399 accelerator for `string_search` and `word_index`, which build its tables and
   have Python fallbacks with the same results. It contains no scoring rule. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdint.h>

enum { CHUNK = 512, WORDS = CHUNK / 64, BUCKETS = 32, LENGTHS = 32, EDITS_MAX = 100 };

typedef uint64_t bitmap[WORDS]; /* one bit for each key of a chunk */
typedef struct { uint32_t first_plane, length, first_place, end_place; } key;
typedef struct { uint32_t place, edits; } occurrence;
typedef struct { uint32_t name, rank, length, word_count; } slot;
typedef struct { uint32_t name, slot; uint64_t group; double cost; } pair;
typedef struct { pair pair; uint32_t ranks[2], previous; } linked_pair;

#define COUNT(bytes, type) ((size_t)PyBytes_GET_SIZE(bytes) / sizeof(type))
#define ITEMS(bytes, type) ((const type *)PyBytes_AS_STRING(bytes))

/* An array that grows. After a failure, an exception is set and `finish` returns NULL. */
typedef struct { char *bytes; size_t size, capacity; } array;

static inline int append(array *to, const void *item, size_t size)
{
    if (to->size + size > to->capacity) {
        char *bytes = PyMem_Realloc(to->bytes, 2 * to->capacity + 4096);
        if (!bytes) return PyErr_NoMemory(), 0;
        *to = (array){bytes, to->size, 2 * to->capacity + 4096};
    }
    memcpy(to->bytes + to->size, item, size);
    to->size += size;
    return 1;
}

static PyObject *finish(array *from)
{
    PyObject *bytes = PyErr_Occurred() ? NULL : PyBytes_FromStringAndSize(from->bytes, from->size);
    PyMem_Free(from->bytes);
    return bytes;
}

static PyObject *reject(void)
{
    return PyErr_Format(PyExc_ValueError, "the arguments do not fit the search tables");
}

/* The keys whose first i + shift letters are within `edits` of the query's first i letters. The
   cells with |shift| > edits are never written, and stay empty. */
#define CELL(i, edits, shift) cells[((((i) & 3) * (edits_max + 2)) + (edits) + 1) * (2 * edits_max + 3) + edits_max + 1 + (shift)]
/* The keys whose letter j is the query's letter i. Both count from 1. */
#define EQUAL(i, j) planes[((j) - 1) * BUCKETS + query[(i) - 1] % BUCKETS]

/* Run the optimal string alignment recurrence for a whole chunk, on the diagonals that can reach
   the end of a key. Return 0 as soon as no key is left. */
static int align_chunk(bitmap *cells, const bitmap *planes, const Py_UCS4 *query, long length, long shortest, long longest, long edits_max)
{
    static const bitmap none;
    /* Memory latency dominates, so request the first rows' bitmaps together. */
    for (long i = 1; i <= Py_MIN(length, 2 * edits_max + 2); i++)
        for (long j = Py_MAX(1, i - edits_max); j <= Py_MIN(longest, i + edits_max); j++)
            __builtin_prefetch(EQUAL(i, j)), __builtin_prefetch(EQUAL(i, j) + WORDS - 1);
    for (long i = 0; i <= length; i++) {
        uint64_t any = 0;
        for (long edits = 0; edits <= edits_max; edits++) {
            long spare = edits_max - edits, last = Py_MIN(edits, longest - length + spare);
            for (long shift = Py_MAX(-edits, shortest - length - spare); shift <= last; shift++) {
                uint64_t *cell = CELL(i, edits, shift);
                long j = i + shift;
                if (!i || j <= 0 || j > longest) {
                    memset(cell, j < 0 || j > longest ? 0 : 0xff, sizeof(bitmap));
                    any |= cell[0];
                    continue;
                }
                int may_swap = edits > labs(shift) && i > 1 && j > 1;
                const uint64_t *left = may_swap ? EQUAL(i, j - 1) : none, *right = may_swap ? EQUAL(i - 1, j) : none;
#pragma GCC ivdep
#pragma GCC unroll 4
                for (int w = 0; w < WORDS; w++)
                    any |= cell[w] = (CELL(i - 1, edits, shift)[w] & EQUAL(i, j)[w]) | CELL(i - 1, edits - 1, shift)[w]
                        | CELL(i - 1, edits - 1, shift + 1)[w] | CELL(i, edits - 1, shift - 1)[w]
                        | (CELL(i - 2, edits - 1, shift)[w] & left[w] & right[w]);
            }
        }
        if (!any) return 0;
    }
    return 1;
}

static PyObject *find_similar(PyObject *module, PyObject *args)
{
    PyObject *planes, *keys, *places, *text;
    long edits_max;
    if (!PyArg_ParseTuple(args, "(SSS)Ul", &planes, &keys, &places, &text, &edits_max)) return NULL;
    if (edits_max < 0 || edits_max > EDITS_MAX) return reject();
    long length = PyUnicode_GET_LENGTH(text);
    Py_UCS4 *query = PyUnicode_AsUCS4Copy(text);
    bitmap *cells = PyMem_Calloc(4 * (edits_max + 2) * (2 * edits_max + 3), sizeof(bitmap));
    array found = {0};
    int is_ok = query && cells ? 1 : (PyErr_NoMemory(), 0);
    for (size_t first = 0; is_ok && first < COUNT(keys, key); first += CHUNK) {
        const key *chunk = ITEMS(keys, key) + first;
        size_t count = Py_MIN(CHUNK, COUNT(keys, key) - first);
        long longest = Py_MIN(chunk[count - 1].length, length + edits_max);
        if (longest < length - edits_max) continue;
        long shortest = Py_MAX(chunk->length, length - edits_max);
        if (shortest > longest) break;
        if (chunk->first_plane + (size_t)longest * BUCKETS > COUNT(planes, bitmap)) is_ok = (reject(), 0);
        if (!is_ok || !align_chunk(cells, ITEMS(planes, bitmap) + chunk->first_plane, query, length, shortest, longest, edits_max)) continue;
        for (long shift = shortest - length; shift <= longest - length; shift++)
            for (int w = 0; w < WORDS; w++)
                for (uint64_t rest = CELL(length, edits_max, shift)[w]; rest; rest &= rest - 1) {
                    size_t bit = __builtin_ctzll(rest), at = 64 * w + bit;
                    if (at >= count || chunk[at].length != length + shift) continue;
                    long edits = edits_max;
                    while (CELL(length, edits - 1, shift)[w] >> bit & 1) edits--;
                    if (chunk[at].end_place > COUNT(places, occurrence)) is_ok = (reject(), 0);
                    for (size_t i = chunk[at].first_place; is_ok && i < chunk[at].end_place; i++)
                        is_ok = append(&found, &(occurrence){ITEMS(places, occurrence)[i].place, edits}, sizeof(occurrence));
                }
    }
    PyMem_Free(query), PyMem_Free(cells);
    return finish(&found);
}

/* A name's last link, counting from 1, and the first ranks of each side that have a pair. */
typedef struct { uint32_t *heads; uint8_t (*paired)[2]; size_t count; } name_table;
#define RANK_BIT(rank) (1u << Py_MIN(rank, 8) >> 1)
#define HAS_ALL(bits, count) ((bits) + 1u >= 1u << Py_MIN(count, 8))

/* Price the occurrences. Without `links`, only mark the paired words. With it, link the pairs of
   each name in which one side has no unpaired word. */
static inline int link_pairs(PyObject *groups, PyObject *slots, uint32_t word_count, size_t rank_max, name_table names, array *links)
{
    for (Py_ssize_t group = 0; group < PyList_GET_SIZE(groups); group++) {
        PyObject *found, *costs;
        uint32_t rank;
        if (!PyArg_Parse(PyList_GET_ITEM(groups, group), "(ISS)", &rank, &found, &costs)) return 0;
        for (size_t i = 0; !links && i < COUNT(found, occurrence); i++)
            __builtin_prefetch(ITEMS(slots, slot) + ITEMS(found, occurrence)[i].place);
        for (size_t i = 0; i < COUNT(found, occurrence); i++) {
            occurrence at = ITEMS(found, occurrence)[i];
            if (at.place >= COUNT(slots, slot)) return reject(), 0;
            slot word = ITEMS(slots, slot)[at.place];
            size_t cell = (size_t)at.edits * LENGTHS + word.length;
            if (cell >= COUNT(costs, double) || word.name >= names.count || Py_MAX(rank, word.rank) > rank_max) return reject(), 0;
            double cost = ITEMS(costs, double)[cell];
            uint8_t *paired = names.paired[word.name], mask = -(cost < INFINITY);
            if (!links) paired[0] |= RANK_BIT(rank) & mask, paired[1] |= RANK_BIT(word.rank) & mask;
            if (!links || !(mask & (HAS_ALL(paired[0], word_count) | HAS_ALL(paired[1], word.word_count)))) continue;
            linked_pair link = {{word.name, at.place, group, cost}, {rank, word.rank}, names.heads[word.name]};
            if (!append(links, &link, sizeof link)) return 0;
            names.heads[word.name] = links->size / sizeof link;
        }
    }
    return 1;
}

/* What one side's words save by their cheapest pairs. `best` is all zero before and after. */
static double sum_savings(const linked_pair *links, uint32_t head, int side, double unpaired_cost, double *best)
{
    double total = 0;
    for (uint32_t at = head; at; at = links[at - 1].previous) {
        uint32_t rank = links[at - 1].ranks[side];
        double saving = unpaired_cost - links[at - 1].pair.cost;
        if (rank && saving > best[rank]) total += saving - best[rank], best[rank] = saving;
    }
    for (uint32_t at = head; at; at = links[at - 1].previous) best[links[at - 1].ranks[side]] = 0;
    return total;
}

static PyObject *select_pairs(PyObject *module, PyObject *args)
{
    PyObject *groups, *slots;
    uint32_t word_count, rank_max;
    double unpaired_cost, budget;
    if (!PyArg_ParseTuple(args, "O!SIIdd", &PyList_Type, &groups, &slots, &word_count, &rank_max, &unpaired_cost, &budget)) return NULL;
    size_t name_count = COUNT(slots, slot) ? (size_t)ITEMS(slots, slot)[COUNT(slots, slot) - 1].name + 1 : 0;
    name_table names = {PyMem_Calloc(name_count, sizeof *names.heads), PyMem_Calloc(name_count, 2), name_count};
    double *best = PyMem_Calloc((size_t)rank_max + 1, sizeof *best);
    array linked = {0}, selected = {0};
    int is_ok = names.heads && names.paired && best ? 1 : (PyErr_NoMemory(), 0);
    if (is_ok && budget >= unpaired_cost) memset(names.paired, 0xff, 2 * name_count);
    is_ok = is_ok && link_pairs(groups, slots, word_count, rank_max, names, NULL) && link_pairs(groups, slots, word_count, rank_max, names, &linked);
    const linked_pair *links = (linked_pair *)linked.bytes;
    for (size_t i = 0; is_ok && i < linked.size / sizeof *links; i++) {
        if (links[i].previous) continue; /* not its name's first pair */
        uint32_t head = names.heads[links[i].pair.name], counts[2] = {word_count, ITEMS(slots, slot)[links[i].pair.slot].word_count};
        int is_within = 0;
        for (int side = 0; side < 2; side++)
            is_within |= counts[side] * unpaired_cost - sum_savings(links, head, side, unpaired_cost, best) <= budget;
        for (uint32_t at = head; is_ok && is_within && at; at = links[at - 1].previous)
            is_ok = append(&selected, &links[at - 1].pair, sizeof(pair));
    }
    PyMem_Free(names.heads), PyMem_Free(names.paired), PyMem_Free(best), PyMem_Free(linked.bytes);
    return finish(&selected);
}

static PyMethodDef functions[] = {
    {"find_similar", find_similar, METH_VARARGS, NULL},
    {"select_pairs", select_pairs, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_name_search", .m_methods = functions};

PyMODINIT_FUNC PyInit__name_search(void)
{
    return PyModuleDef_Init(&definition);
}
