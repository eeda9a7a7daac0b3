/* A PKCS#11 module that forwards to SoftHSM, and misbehaves as a test sets its variables. */
#include <dlfcn.h>
#include <string.h>
#include <unistd.h>

typedef unsigned long word;
typedef word (*function)(word, word, word, word, word);
#define PARAMETERS word a, word b, word c, word d, word e
#define FORWARD(position) softhsm[position](a, b, c, d, e)
enum { FINALIZE = 2, TOKEN_INFO = 7, LOGIN = 19, SIGN_INIT = 43, UNWRAP = 62, POSITIONS = 69 };

static function table[POSITIONS], *softhsm;
word failures, reports_failures, wrong_pin_error, session_error;
volatile word finalize_stage; /* the test sets 1, C_Finalize sets 2 and waits for 0 */

static word finalize(PARAMETERS) {
    if (finalize_stage) finalize_stage = 2;
    for (int waited_ms = 0; finalize_stage && waited_ms < 20000; waited_ms++) usleep(1000);
    if (!finalize_stage) session_error = 0;
    return FORWARD(FINALIZE);
}

static word token_info(PARAMETERS) {
    word result = FORWARD(TOKEN_INFO), *flags = (word *)(b + 96);
    *flags &= ~0x70000UL;
    if (reports_failures && failures) *flags |= failures == 1 ? 0x10000 : 0x30000;
    return result;
}

static word login(PARAMETERS) {
    word result = FORWARD(LOGIN);
    failures = result ? failures + 1 : 0;
    return result ? wrong_pin_error : 0;
}

static word sign_init(PARAMETERS) { return session_error ? session_error : FORWARD(SIGN_INIT); }

static word unwrap(word a, word b, word c, word d, word e, word f, word g, word h) {
    if (session_error) return session_error;
    return ((word(*)(word, word, word, word, word, word, word, word))softhsm[UNWRAP])(
        a, b, c, d, e, f, g, h);
}

word C_GetFunctionList(function **list) {
    ((word(*)(function **))dlsym(dlopen(SOFTHSM, RTLD_NOW), "C_GetFunctionList"))(&softhsm);
    memcpy(table, softhsm, sizeof table);
    table[FINALIZE] = finalize, table[TOKEN_INFO] = token_info, table[LOGIN] = login;
    table[SIGN_INIT] = sign_init, table[UNWRAP] = (function)unwrap;
    *list = table;
    return 0;
}
