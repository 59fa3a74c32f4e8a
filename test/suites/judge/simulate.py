#!/usr/bin/env python3
"""The measurements in docs/reference/statistics.md: simulated traffic, the judge, and its peers on
the same traffic.

  python3 test/suites/judge/simulate.py verify | type1 | compare errors|latency|null|nulllat [N [cells to skip]]
      | cand [N] | latcand [N] | extras [tol late bursty blocks peek weight host]

Needs numpy and scipy. This is the reference implementation, written for many rollouts at once. It
decided how the judge works,
before there was any Rust code. vectors.py has the same formulas in a form that is easier to read."""

import json
import math
import sys
import time
import numpy as np

# ============================================================ 1. constants
PSI = (2.0, 4.0, 10.0, 50.0)  # alternatives: canary is PSI times worse than the null allows
KAPPA = 10.0  # one block never multiplies the evidence by more than about KAPPA (when there are many bad requests)
TAU = 600.0  # seconds; pace at which the reserve is staked on "it became bad only now"
LADDER = (2, 4, 8, 16, 32)  # seconds; block lengths to choose from

# ============================================================ 2. the judge, vectorised over runs
P = np.array(PSI)


def votes(xc, nc, xs, ns, ratio=1.0, delta=0.0, psi=P, kappa=KAPPA):
    k = xc + xs
    den = ratio * nc + ns
    ok = (nc > 0) & (ns > 0)
    s = np.where(ok, ratio * nc / np.where(den > 0, den, 1), 0.5)
    m = s * k + (1 - s) * delta * nc
    cap = np.maximum(1.0, np.minimum(kappa * m, k))
    c = psi - 1
    e = (1 + c * (np.minimum(xc, cap) / cap)[..., None]) / (1 + c * (m / cap)[..., None])
    return np.where(ok[..., None], e, 1.0)


def blk(a, D):  # equal blocks (peers' minutes)
    n = a.shape[1] // D
    return a[:, : n * D].reshape((a.shape[0], n, D) + a.shape[2:]).sum(2)


MIN_REQ = 2.0  # a block lasts until a canary task expects so many requests


def plan(L, w, rps, base=1):
    """block starts (indices of base-second samples): at least L seconds, at least MIN_REQ expected
    requests per canary task, a new one at each change of the split
    """
    m = ntasks(w)
    st = []
    t = 0
    T = len(w)
    while t < T:
        st.append(t)
        n = max(1, math.ceil(max(L, MIN_REQ * m[t] / (w[t] * rps)) / base - 1e-9))
        c = np.nonzero(w[t : t + n] != w[t])[0]
        t += int(c[0]) if len(c) else n
    st = np.array(st)
    ends = np.r_[st[1:], T]
    return (
        st,
        (ends - st) * float(base),
        ends * float(base),
        set((np.nonzero(np.diff(w[st]))[0] + 1).tolist()),
    )


def evalue(g, pl, **kw):  # g = (xc,nc,xs,ns), each (N,T,groups) -> (N,B,J)
    xc, nc, xs, ns = (np.add.reduceat(np.asarray(a, float), pl[0], axis=1) for a in g)
    out = 1.0
    for i in range(xc.shape[2]):
        out = out * votes(xc[..., i], nc[..., i], xs[..., i], ns[..., i], **kw)
    return out


def process(e, pl, tau=TAU, first=0.5):
    """a quarter of the reserve is staked again when the split changes"""
    N, B, J = e.shape
    M = np.empty((N, B))
    S = np.full((N, J), first / J)
    r = 1 - first
    t = 0.0
    for b in range(B):
        if b in pl[3]:
            S = S + 0.25 * r / J
            r *= 0.75
        S = np.minimum(S * e[:, b], 1e60)
        M[:, b] = S.sum(1) + r
        sec = pl[1][b]
        t += sec
        f = sec / (tau + t) if np.isfinite(tau) else 0.0
        S = S + f * r / J
        r *= 1 - f
    return M


def first_hit(h, ends):
    ends = ends if np.ndim(ends) else (np.arange(h.shape[1]) + 1.0) * ends
    return np.where(h.any(1), ends[h.argmax(1)], np.inf)


RATIO, DELTA = 1.2, 1e-3  # default tolerance for error rates: 1.2 x stable + 0.1 point
HOST_BAR = 10.0  # evidence wanted against the stable tasks on the canary's own hosts

# ============================================================ 3. error traffic: ten stable tasks on ten hosts, canary task i on host i
T, H = 1800, 10


def ramp(T):
    w = np.empty(T)
    w[: T // 3] = 0.05
    w[T // 3 : 2 * T // 3] = 0.25
    w[2 * T // 3 :] = 0.5
    return w


def const(v):
    return lambda T: np.full(T, v)


def ntasks(w):
    return np.maximum(1, np.ceil(H * w - 1e-9)).astype(int)


def traffic(rng, N, T, rps, burst, dt=1):
    if not burst:
        return np.full((N, T), float(rps) * dt)
    t = np.arange(T)[None] * dt
    ph = rng.uniform(0, 2 * np.pi, (N, 1))
    g = max(1, 5 // dt)
    return (
        rps
        * dt
        * (1 + 0.4 * np.sin(2 * np.pi * t / 900 + ph))
        * rng.gamma(2.0, 0.5, (N, T // g + 1)).repeat(g, 1)[:, :T]
    )


def logou(rng, N, T, sd, tau):
    a = np.exp(-1 / tau)
    x = np.empty((N, T))
    x[:, 0] = rng.normal(0, sd, N)
    e = rng.normal(0, sd * np.sqrt(1 - a * a), (N, T))
    for i in range(1, T):
        x[:, i] = a * x[:, i - 1] + e[:, i]
    return np.exp(x - sd * sd / 2)


def retry(rng, lam, stay, emit):
    """sticky retry loops: lam = expected errors; a loop lives a geometric number of seconds and
    gives 1+Poisson(emit) errors in each
    """
    new = rng.poisson(lam * (1 - stay) / (1 + emit))
    x = np.zeros(lam.shape, np.float32)
    a = np.zeros(lam[:, 0].shape, int)
    for i in range(lam.shape[1]):
        a = (rng.binomial(a, stay) if a.any() else a) + new[:, i]
        if a.any():
            x[:, i] = a + rng.poisson(a * emit)
    return x


def sim(
    rng,
    N,
    rps,
    wfun=ramp,
    p0=1e-3,
    pc=None,
    scen="plain",
    on=0,
    stay=0.6,
    emit=1.0,
    hic=5.0,
    T=T,
    stable_only=False,
):
    """scen: plain | drift (common, log-OU sd .8, gusts) | outage (3 common outages, 5..50 %
    errors) | cluster (retry loops, mean 5 errors in 2.5 s)
    | hiccup (every task once per 30 min: 30 % errors for ~5 s) | mix (drift+outage+cluster) | badhost (5 % errors for all on host 0) | zero"""
    w = np.zeros(T) if stable_only else wfun(T)
    m = ntasks(w)
    mm = 1 if stable_only else int(m.max())
    L = traffic(rng, N, T, rps, scen in ("drift", "outage", "cluster", "hiccup", "mix"))
    act = np.arange(mm)[None] < m[:, None]
    nc = rng.poisson((L * w / m)[..., None] * act[None])
    ns = rng.poisson((L * (1 - w) / H)[..., None] * np.ones(H))
    p = np.full((N, T), 0.0 if scen == "zero" else p0)
    if scen in ("drift", "mix"):
        p = p * logou(rng, N, T, 0.8, 120)
    if scen in ("outage", "mix"):
        t = np.arange(T)[None]
        for _ in range(3):
            s = rng.integers(0, T, (N, 1))
            d = rng.exponential(10, (N, 1)) + 1
            r = np.exp(rng.uniform(np.log(0.05), np.log(0.5), (N, 1)))
            p = np.where((t >= s) & (t < s + d), np.maximum(p, r), p)
    p = np.minimum(p, 0.9)
    big = p > 8 * p0
    add = np.zeros(T)
    if pc is not None:
        add[on:] = pc - (0 if scen == "zero" else p0)

    def arm(n, extra):
        q = np.broadcast_to(p[..., None], n.shape)
        if scen == "badhost":
            q = q.copy()
            q[..., 0] = 0.05
        if scen in ("cluster", "mix"):
            x = retry(rng, n * np.where(big, 0, p)[..., None], stay, emit) + rng.binomial(
                n, np.where(big[..., None], q, 0)
            )
        else:
            x = rng.binomial(n, q)
        if scen == "hiccup":
            t = np.arange(T)[None, :, None]
            s = rng.integers(0, T, (N, 1, n.shape[2]))
            d = rng.exponential(hic, s.shape) + 1
            hit = rng.random(s.shape) < 1 - np.exp(-1)
            x = np.maximum(x, rng.binomial(n, np.where((t >= s) & (t < s + d) & hit, 0.3, 0)))
        if extra is not None:
            x = x + rng.binomial(n, extra[None, :, None])
        return x.astype(np.float32), np.maximum(n, x).astype(np.float32)

    xc, nc = arm(nc, add if pc is not None else None)
    xs, ns = arm(ns, None)
    return dict(xc=xc, nc=nc, xs=xs, ns=ns, m=m, w=w, rps=rps)


def groups(d):
    """one group per canary task: (a) with its host's stable task and an equal part of the others,
    (b) with its own host's stable task only
    """
    xc, nc, xs, ns, m = (d[k] for k in ("xc", "nc", "xs", "ns", "m"))
    mm = xc.shape[2]
    sh = xs.shape[:2] + (mm,) + xs.shape[3:]
    X = np.zeros(sh, np.float32)
    Q = np.zeros(ns.shape[:2] + (mm,), np.float32)
    for k in np.unique(m):
        t = m == k
        for j in range(H):
            X[:, t, j % k] += xs[:, t, j]
            Q[:, t, j % k] += ns[:, t, j]
    a = (np.arange(mm)[None] < m[:, None])[None]
    ax = a if xs.ndim == 3 else a[..., None]
    return (xc, nc, X, Q), (xc, nc, xs[:, :, :mm] * ax, ns[:, :, :mm] * a)


def ladder(h, base, ev, bar):
    """Smallest block length at which no stable task, taken as the canary against the others, would
    have been accused in the history h.
    ev(h, j, D) -> e-values of task j. One task that is accused even at the longest length is an outlier, not bursty: set aside."""
    rps = h["rps"]
    h = {k: h[k] for k in ("xs", "ns", "xp") if k in h}
    N = len(h["ns"])
    one = np.full(h["ns"].shape[1], 1 / H)  # a stable task carries 1/H

    def worst(L, i):
        pl = plan(L, one, rps, base)
        return np.stack(
            [process(ev({k: v[i] for k, v in h.items()}, j, pl), pl).max(1) for j in range(H)], 1
        )

    W = worst(LADDER[-1], np.arange(N))
    outlier = np.where(W.max(1) >= PLACEBO_BAR, W.argmax(1), -1)
    D = np.full(N, LADDER[-1])
    todo = np.arange(N)
    for L in LADDER[:-1]:
        w = worst(L, todo)
        w[np.arange(H)[None] == outlier[todo][:, None]] = 0
        ok = w.max(1) < bar
        D[todo[ok]] = L
        todo = todo[~ok]
        if not len(todo):
            break
    return D


PLACEBO_BAR = 10.0  # accused at 32 s with this much: the task is an outlier


def err_placebo(h, j, D):
    xs, ns = h["xs"], h["ns"]
    s = slice(j, j + 1)
    X, Q = xs.sum(2, keepdims=True), ns.sum(2, keepdims=True)
    return evalue(
        (xs[:, :, s], ns[:, :, s], X - xs[:, :, s], Q - ns[:, :, s]), D, ratio=RATIO, delta=DELTA
    )


def choose(h):
    return ladder(h, 1, err_placebo, 10.0)


def judge_errors(d, D, thr=100.0, ratio=RATIO, delta=DELTA, host=True):
    """D: block length per run"""
    t = np.full(len(d["xc"]), np.inf)
    a, b = groups(d)
    kw = dict(ratio=ratio, delta=delta)
    for L in np.unique(D):
        i = D == L
        pl = plan(L, d["w"], d["rps"])
        h = process(evalue([z[i] for z in a], pl, **kw), pl) >= thr
        if host:
            h &= process(evalue([z[i] for z in b], pl, **kw), pl) >= HOST_BAR
        t[i] = first_hit(h, pl[2])
    return t


# ============================================================ 4. latency: histograms with 8 buckets per doubling, base 2 s
NB, LO, BASE = 60, 4.0, 2  # upper edges LO*2^(i/8) ms; the last bucket is overflow
EDGE = LO * 2 ** (np.arange(1, NB) / 8)
QS = (0.5, 0.95, 0.99)
TOL = 1  # tolerance in buckets: 1 = +9 %, 2 = +19 %


def cdf(shape, x):
    from scipy.special import ndtr

    if shape == "logn":
        return ndtr(np.log(x / 50) / 0.6)
    return 0.85 * ndtr(np.log(x / 20) / 0.35) + 0.15 * ndtr(np.log(x / 200) / 0.4)


def probs(shape, f):  # f: factor on all latencies (...,) -> (...,NB)
    c = cdf(shape, EDGE / np.asarray(f)[..., None])
    return np.diff(
        np.concatenate([np.zeros(c.shape[:-1] + (1,)), c, np.ones(c.shape[:-1] + (1,))], -1),
        axis=-1,
    )


from scipy.special import ndtr as _n

_c = _n(np.log(EDGE / 700) / 0.3)
STALL = np.diff(np.r_[0, _c, 1])


def simlat(rng, N, rps, wfun, shape="logn", fac=1.0, scen="plain", stable_only=False):
    """scen plain | bursty (common drift sd .15, gusts, a 0.2-1 s pause per task and minute, one 5 s
    stall per task and 30 min) | badhost (host 0: all x1.5)
    """
    B = T // BASE
    w = np.zeros(B) if stable_only else wfun(B)
    m = ntasks(w)
    mm = 1 if stable_only else int(m.max())
    burst = scen == "bursty"
    L = traffic(rng, N, B, rps, burst, BASE)
    f = logou(rng, N, B, 0.15, 30) if burst else np.ones((1, 1))

    def arm(n, f):
        p = probs(shape, f)[:, :, None]
        if scen == "badhost":
            p = np.broadcast_to(p, (1, 1, n.shape[2], NB)).copy()
            p[:, :, 0] = probs(shape, f * 1.5)
        if burst:
            a = np.where(rng.random(n.shape) < BASE / 60, rng.uniform(0.1, 0.5, n.shape), 0)
            t = np.arange(B)[None, :, None] * BASE
            s = rng.integers(0, T, (N, 1, n.shape[2]))
            d = rng.exponential(5, s.shape) + 1
            hit = rng.random(s.shape) < 1 - np.exp(-1)
            a = np.where((t >= s) & (t < s + d) & hit, 0.5, a)[..., None]
            p = (1 - a) * p + a * STALL
        return rng.poisson(n[..., None] * p).astype(np.float32)

    hs = arm((L * (1 - w) / H)[..., None] * np.ones(H), f)
    if stable_only:
        return dict(hs=hs, rps=rps)
    hc = arm((L * w / m)[..., None] * (np.arange(mm)[None] < m[:, None])[None], f * fac)
    return dict(hc=hc, hs=hs, m=m, w=w, rps=rps)


def edges_from(hs, seed):
    """predictable bucket index of each quantile: stable histogram so far, half-life 300 s. hs
    (N,B,tasks,NB) -> (N,B,Q)
    """
    A = hs.sum(2)
    out = np.empty(A.shape[:2] + (len(QS),), int)
    acc = seed.copy()
    k = 0.5 ** (BASE / 300)
    for b in range(A.shape[1]):
        c = acc.cumsum(1)
        out[:, b] = (c[:, None, :] < np.array(QS)[None, :, None] * c[:, -1:, None]).sum(
            2
        )  # first bucket with cum >= q
        acc = k * acc + A[:, b]
    return np.minimum(out, NB - 1)


def tails(h, idx):  # requests in buckets above idx: (N,B,tasks,NB),(N,B,Q) -> (N,B,tasks,Q)
    c = h[..., ::-1].cumsum(-1)[..., ::-1]
    c = np.concatenate([c, np.zeros(c.shape[:-1] + (1,), c.dtype)], -1)
    i = np.minimum(idx + 1, NB)[:, :, None, :]
    return np.take_along_axis(c, np.broadcast_to(i, c.shape[:3] + (i.shape[-1],)), -1)


def lat_counts(d, seed, tol=TOL):
    e = edges_from(d["hs"], seed)
    out = dict(xs=tails(d["hs"], e), ns=d["hs"].sum(-1), rps=d["rps"])
    if "hc" in d:
        out.update(xc=tails(d["hc"], e + tol), nc=d["hc"].sum(-1), m=d["m"], w=d["w"])
    else:
        out["xp"] = tails(d["hs"], e + tol)  # placebo: the same task read as a canary
    return out


def lat_e(g, D):  # experts: 3 quantiles x PSI
    xc, nc, xs, ns = g
    return np.concatenate([evalue((xc[..., q], nc, xs[..., q], ns), D) for q in range(len(QS))], -1)


def lat_placebo(c, j, D):
    xs, xp, ns = c["xs"], c["xp"], c["ns"]
    s = slice(j, j + 1)
    X, Q = xs.sum(2, keepdims=True), ns.sum(2, keepdims=True)
    return lat_e((xp[:, :, s], ns[:, :, s], X - xs[:, :, s], Q - ns[:, :, s]), D)


def choose_lat(c):
    return ladder(c, BASE, lat_placebo, 5.0)


def judge_lat(c, D, thr=100.0, host=True):
    t = np.full(len(c["nc"]), np.inf)
    a, b = groups(c)
    for L in np.unique(D):
        i = D == L
        pl = plan(L, c["w"], c["rps"], BASE)
        h = process(lat_e([z[i] for z in a], pl), pl) >= thr
        if host:
            h &= process(lat_e([z[i] for z in b], pl), pl) >= HOST_BAR
        t[i] = first_hit(h, pl[2])
    return t


def seed_hist(rng, N, rps, shape):
    return rng.poisson(rps * 300 * probs(shape, np.ones(N))).astype(float)


# ============================================================ 5. peers, on the same traffic (per-minute values; nan = no request)
def flagger(v, limit, threshold=5):
    """a check a minute; no value counts as failed (ErrNoValuesFound -> runAnalysis false);
    FailedChecks is never reset; the rollback happens on the next tick
    """
    f = np.cumsum(~(v <= limit), 1) >= threshold
    f = np.concatenate([np.zeros((len(f), 1), bool), f[:, :-1]], 1)
    return first_hit(f, 60.0)


def argo(v, limit, failure_limit=1, err_limit=4):
    """a measurement a minute; Failed > failureLimit (total, not consecutive); no data = Error, more
    than 4 in a row ends the run
    """
    f = np.cumsum(v > limit, 1) > failure_limit
    e = np.zeros(len(v))
    g = np.zeros_like(f)
    for i in range(v.shape[1]):
        e = np.where(np.isnan(v[:, i]), e + 1, 0)
        g[:, i] = e > err_limit
    return first_hit(f | g, 60.0)


def mw_high(x, y, conf=0.98, tol=0.25):
    """NetflixACAJudge: High iff lower bound of the Hodges-Lehmann interval > tol*|estimate| and
    mean ratio >= 1
    """
    from scipy.stats import rankdata, norm

    x, y = x[~np.isnan(x)], y[~np.isnan(y)]
    if len(x) == 0 or len(y) == 0 or len(np.unique(np.r_[x, y])) == 1:
        return False
    mu = tol * abs(np.median(x[:, None] - y[None]))
    n, m = len(x), len(y)
    r = rankdata(np.r_[x - mu, y])
    dz = r[:n].sum() - n * (n + 1) / 2 - n * m / 2
    t = np.unique(r, return_counts=True)[1].astype(float)
    v = n * m / 12 * ((n + m + 1) - (t**3 - t).sum() / ((n + m) * (n + m - 1)))
    if v <= 0:
        return False
    if (dz - 0.5 * np.sign(dz)) / np.sqrt(v) <= norm.ppf(1 - (1 - conf) / 2):
        return False
    return x.mean() == 0 or y.mean() == 0 or x.mean() >= y.mean()


def kayenta(c, s, at=(10, 20, 30)):
    t = np.full(len(c), np.inf)
    for i in range(len(c)):
        for k in at:
            if mw_high(c[i, :k], s[i, :k]):
                t[i] = 60.0 * k
                break
    return t


def minute_rate(d):
    def f(x, n):
        return np.where(n > 0, x / np.maximum(n, 1), np.nan)

    a = [blk(d[k].astype(float).sum(2), 60) for k in ("xc", "nc", "xs", "ns")]
    return f(a[0], a[1]), f(a[2], a[3])


def minute_q(h, q=0.95):
    a = blk(h.astype(float).sum(2), 60 // BASE)
    c = a.cumsum(-1)
    n = c[..., -1]
    t = q * n
    i = np.minimum((c < t[..., None]).sum(-1), NB - 1)
    up = np.r_[EDGE, EDGE[-1]]
    lo = np.r_[LO, EDGE]
    cp = np.take_along_axis(
        np.concatenate([np.zeros(c.shape[:-1] + (1,)), c], -1), i[..., None], -1
    )[..., 0]
    k = np.take_along_axis(a, i[..., None], -1)[..., 0]
    v = lo[i] + (up[i] - lo[i]) * np.clip((t - cp) / np.maximum(k, 1e-9), 0, 1)
    return np.where(n > 0, v, np.nan)


# ============================================================ 6. commands
def pct(a):
    return "%.2f" % (100 * np.mean(a))


def q(t, p):
    v = np.quantile(t, p, method="higher")
    return "-" if np.isinf(v) else "%.0f" % v


def cells_errors(rng, N, rps, w, pc, scen="plain", chunk=100):
    R = {k: [] for k in ("flagger", "argo", "kayenta", "warren")}
    bad = {k: [] for k in R}
    Ds = []
    for a in range(0, N, chunk):
        n = min(chunk, N - a)
        d = sim(rng, n, rps, const(w), pc=pc, scen=scen)
        h = sim(rng, n, rps, scen=scen, stable_only=True)
        D = choose(h)
        c, s = minute_rate(d)
        Ds.append(D)
        r = dict(
            flagger=flagger(c, 0.01),
            argo=argo(c, 0.01),
            kayenta=kayenta(c, s),
            warren=judge_errors(d, D, 200.0),
        )
        cum = d["xc"].sum(2).cumsum(1)
        for k in R:
            R[k].append(r[k])
            bad[k].append(cum[np.arange(n), np.minimum(r[k], T).astype(int) - 1])
    return {k: (np.concatenate(R[k]), np.concatenate(bad[k])) for k in R}, np.concatenate(Ds)


_hist = {}


def history_lat(rps, shape, scen, N, chunk=20):
    """block lengths chosen from N independent 30 min histories of the stable revision (they depend
    on neither weight nor fault, so they are shared by the cells)
    """
    k = (rps, shape, scen, N)
    if k not in _hist:
        r = np.random.default_rng(99 + int(rps))
        _hist[k] = np.concatenate(
            [
                choose_lat(
                    lat_counts(
                        simlat(r, min(chunk, N - a), rps, const(0.05), shape, 1.0, scen, True),
                        seed_hist(r, min(chunk, N - a), rps, shape),
                    )
                )
                for a in range(0, N, chunk)
            ]
        )
    return _hist[k]


def cells_lat(rng, N, rps, w, fac, shape="logn", scen="plain", limit=200.0, chunk=20):
    R = {k: [] for k in ("flagger", "argo", "kayenta", "warren")}
    bad = {k: [] for k in R}
    Ds = []
    for a in range(0, N, chunk):
        n = min(chunk, N - a)
        d = simlat(rng, n, rps, const(w), shape, fac, scen)
        sd = seed_hist(rng, n, rps, shape)
        D = history_lat(rps, shape, scen, N)[a : a + n]
        c, s = minute_q(d["hc"]), minute_q(d["hs"])
        Ds.append(D)
        r = dict(
            flagger=flagger(c, limit),
            argo=argo(c, limit),
            kayenta=kayenta(c, s),
            warren=judge_lat(lat_counts(d, sd), D, 200.0),
        )
        p95 = int(np.searchsorted(probs(shape, np.ones(1))[0].cumsum(), 0.95))
        cum = d["hc"].sum(2)[..., p95 + 1 :].sum(-1).cumsum(1)
        for k in R:
            R[k].append(r[k])
            bad[k].append(cum[np.arange(n), (np.minimum(r[k], T) // BASE).astype(int) - 1])
    return {k: (np.concatenate(R[k]), np.concatenate(bad[k])) for k in R}, np.concatenate(Ds)


def show(tag, res, D, null=False):
    for k, (t, b) in res.items():
        if null:
            print(
                "%s | %s | false %s %%" % (tag, k, pct(np.isfinite(t))),
                end=" | " if k != "warren" else "",
            )
        else:
            print(
                "%s | %s | missed %s | p50 %s | p90 %s | bad %.0f"
                % (tag, k, pct(np.isinf(t)), q(t, 0.5), q(t, 0.9), np.mean(b))
            )
    if null:
        print()
    u, c = np.unique(D, return_counts=True)
    print("    block lengths", dict(zip(u.tolist(), c.tolist())), flush=True)
    OUT.append(
        dict(
            tag=tag,
            null=null,
            blocks=dict(zip(map(str, u.tolist()), c.tolist())),
            res={
                k: dict(
                    fired=float(np.isfinite(t).mean()),
                    p50=float(np.quantile(t, 0.5, method="higher")),
                    p90=float(np.quantile(t, 0.9, method="higher")),
                    bad=float(np.mean(b)),
                    n=len(t),
                )
                for k, (t, b) in res.items()
            },
        )
    )


OUT = []
SKIP = 0


def c_compare(what, N):
    rng = np.random.default_rng(dict(errors=11, latency=12, null=13, nulllat=14)[what])
    t0 = time.time()
    for w, rps in [(w, r) for w in (0.05, 0.25) for r in (1, 10, 100, 1000)][SKIP:]:
        if what == "errors":
            for pc in (0.005, 0.01, 0.05, 0.5):
                show(
                    "err 0.1->%g%% | %g rps | w %g%%" % (pc * 100, rps, w * 100),
                    *cells_errors(rng, N, rps, w, pc),
                )
        if what == "latency":
            for f in (1.2, 1.5, 3.0):
                show("p95 x%g | %g rps | w %g%%" % (f, rps, w * 100), *cells_lat(rng, N, rps, w, f))
        if what == "null":
            for sc in ("plain", "mix", "badhost"):
                show(
                    "null err %s | %g rps | w %g%%" % (sc, rps, w * 100),
                    *cells_errors(rng, N, rps, w, None, sc),
                    null=True,
                )
        if what == "nulllat":
            for sc in ("plain", "bursty", "badhost"):
                show(
                    "null lat %s | %g rps | w %g%%" % (sc, rps, w * 100),
                    *cells_lat(rng, N, rps, w, 1.0, "logn", sc),
                    null=True,
                )
        print("%.0f s" % (time.time() - t0), flush=True)
    json.dump(OUT, open("%s.json" % what, "w"), indent=1)


# ============================================================ 7. candidates of questions 1 and 2
# ---- candidates of question 1 on pooled arms, looked at every second
SEC = (None, np.ones(T), None, {600, 1200})


def pooled(d):
    return [d[k].astype(float).sum(2) for k in ("xc", "nc", "xs", "ns")]


def lr(d, ratio=1.0, delta=0.0):
    """likelihood ratio of the canary's share of errors with known exposure (time-varying
    Bernoulli/Poisson, Lindon & Malek), mixture over PSI
    """
    xc, nc, xs, ns = pooled(d)
    s = (ratio * nc / np.maximum(ratio * nc + ns, 1e-9))[..., None]
    c = P - 1
    return np.exp(
        np.clip(
            xc[..., None] * np.log(P)
            - (xc + xs)[..., None] * np.log1p(s * c)
            - delta * nc[..., None] * (1 - s) * c / (1 + s * c),
            -700,
            100,
        )
    )


def beta_share(d):
    """Beta-mixture SPRT for the canary's share, null share = configured weight, evidence multiplied
    over the steps
    """
    from scipy.special import betaln

    xc, nc, xs, ns = pooled(d)
    w = d["w"]
    L = np.zeros_like(xc)
    base = np.zeros(len(L))
    ch = np.r_[0, np.nonzero(np.diff(w))[0] + 1, len(w)]
    for a, b in zip(ch[:-1], ch[1:]):
        s = w[a]
        X, Y = xc[:, a:b].cumsum(1), xs[:, a:b].cumsum(1)
        al, be = 10 * s, 10 * (1 - s)
        L[:, a:b] = (
            base[:, None]
            + betaln(al + X, be + Y)
            - betaln(al, be)
            - X * np.log(s)
            - Y * np.log(1 - s)
        )
        base = L[:, b - 1].copy()
    return np.exp(np.minimum(L, 100))


def streams(d):
    """two Bernoulli streams pooled since the start, each a Beta(1/2,1/2) mixture martingale; alarm
    when no common p is compatible with both
    """
    from scipy.special import betaln, xlogy

    xc, nc, xs, ns = [a.cumsum(1) for a in pooled(d)]
    p = (xc + xs) / np.maximum(nc + ns, 1)
    log_evidence = (
        betaln(xc + 0.5, nc - xc + 0.5)
        + betaln(xs + 0.5, ns - xs + 0.5)
        - 2 * betaln(0.5, 0.5)
        - xlogy(xc + xs, p)
        - xlogy(nc + ns - xc - xs, 1 - p)
    )
    return np.where(xc * ns > xs * nc, np.exp(np.minimum(log_evidence, 100)), 0)


def betting(d):
    """Waudby-Smith & Ramdas style: 1 + lambda*(canary's error fraction - stable's) per second,
    mixture over lambda
    """
    xc, nc, xs, ns = pooled(d)
    ok = (nc > 0) & (ns > 0)
    g = np.where(ok, xc / np.maximum(nc, 1) - xs / np.maximum(ns, 1), 0)
    return 1 + g[..., None] * np.array([0.1, 0.3, 0.6, 0.95])


def cand(d, h=None, thr=100.0):
    g1 = pooled(d)
    r = {}
    r["beta-share"] = first_hit(beta_share(d) >= thr, 1)
    r["two streams"] = first_hit(streams(d) >= thr, 1)
    r["share LR"] = first_hit(process(lr(d), SEC) >= thr, 1)
    r["share LR+tol"] = first_hit(process(lr(d, RATIO, DELTA), SEC) >= thr, 1)
    r["betting"] = first_hit(process(betting(d), SEC) >= thr, 1)
    pl = plan(2, d["w"], d["rps"])
    r["votes 2s pooled"] = first_hit(
        process(evalue([a[..., None] for a in g1], pl, ratio=RATIO, delta=DELTA), pl) >= thr, pl[2]
    )
    n = len(g1[0])
    r["votes 2s+host"] = judge_errors(d, np.full(n, 2), thr)
    r["votes 8s+host"] = judge_errors(d, np.full(n, 8), thr)
    if h is not None:
        r["JUDGE (auto)"] = judge_errors(d, choose(h), thr)
    return r


def collect(rng, N, chunk=125, **kw):
    R = {}
    for a in range(0, N, chunk):
        n = min(chunk, N - a)
        hk = {k: v for k, v in kw.items() if k not in ("pc", "wfun", "on")}
        for k, v in cand(sim(rng, n, **kw), sim(rng, n, stable_only=True, **hk)).items():
            R.setdefault(k, []).append(v)
    return {k: np.concatenate(v) for k, v in R.items()}


def band(d, thr=100.0, tol=TOL):
    """KDD 2022 style: two time-uniform CDF bands (Howard & Ramdas radius), each at alpha/2; alarm
    when at some bucket edge the canary's CDF (edge shifted by the tolerance) lies below the stable
    one's
    """
    al = 0.5 / thr
    C = d["hc"].sum(2).cumsum(1).cumsum(-1)
    S = d["hs"].sum(2).cumsum(1).cumsum(-1)
    nc, ns = np.maximum(C[..., -1], 1), np.maximum(S[..., -1], 1)

    def u(n):
        return 0.85 * np.sqrt((np.log(np.log(np.e * n)) + 0.8 * np.log(1612 / al)) / n)

    gap = (S / ns[..., None])[..., : NB - 1 - tol] - (C / nc[..., None])[..., tol : NB - 1]
    return first_hit(gap.max(-1) > u(nc) + u(ns), float(BASE))


def lr_tail(c, thr=100.0):
    out = []
    for k in range(len(QS)):
        x, n, y, s = (
            c["xc"][..., k].sum(2).astype(float),
            c["nc"].sum(2),
            c["xs"][..., k].sum(2),
            c["ns"].sum(2),
        )
        f = np.where(n * s > 0, n / np.maximum(n + s, 1), 0)[..., None]
        out.append(
            np.exp(
                np.clip(
                    x[..., None] * np.log(P) - (x + y)[..., None] * np.log1p(f * (P - 1)), -700, 100
                )
            )
        )
    e = np.concatenate(out, -1)
    B = e.shape[1]
    return first_hit(process(e, (None, np.full(B, 2.0), None, {300, 600})) >= thr, 2.0)


# ============================================================ 8. further commands
def c_more(cmd, N):
    t0 = time.time()
    out = []
    if cmd == "cand":
        rng = np.random.default_rng(21)
        for rps, scs in (
            (100, ("plain", "drift", "outage", "cluster", "hiccup", "mix", "badhost")),
            (1000, ("cluster",)),
        ):
            for sc in scs:
                r = collect(rng, N, rps=rps, scen=sc)
                out.append(
                    ("null", rps, sc, {k: float(np.isfinite(v).mean()) for k, v in r.items()})
                )
                print(
                    "null %g %s | " % (rps, sc)
                    + " | ".join("%s %s" % (k, pct(np.isfinite(v))) for k, v in r.items()),
                    "%.0fs" % (time.time() - t0),
                    flush=True,
                )
        for w, rps, pc in (
            (0.05, 100, 0.01),
            (0.05, 100, 0.05),
            (0.05, 1000, 0.005),
            (0.05, 1000, 0.01),
            (0.05, 1000, 0.5),
            (0.25, 100, 0.01),
            (0.25, 1000, 0.5),
        ):
            r = collect(rng, 120, chunk=120, rps=rps, wfun=const(w), pc=pc)
            out.append(
                (
                    "delay",
                    w,
                    rps,
                    pc,
                    {
                        k: (
                            float(np.quantile(v, 0.5, method="higher")),
                            float(np.quantile(v, 0.9, method="higher")),
                        )
                        for k, v in r.items()
                    },
                )
            )
            print(
                "delay w%g %g rps ->%g | " % (w, rps, pc)
                + " | ".join("%s %s/%s" % (k, q(v, 0.5), q(v, 0.9)) for k, v in r.items()),
                "%.0fs" % (time.time() - t0),
                flush=True,
            )
    if cmd == "type1":  # the judge alone, alpha 0.01 = threshold 100, ramp 5->25->50 %
        rng = np.random.default_rng(22)
        for sc, kw, M in (
            ("cluster", {}, 2000),
            ("hiccup", {}, 2000),
            ("mix", {}, 2000),
            ("badhost", {}, 1000),
            ("boundary", {}, 1000),
            ("drift", {}, 700),
            ("outage", {}, 700),
            ("zero", {}, 500),
            ("cluster30s", dict(scen="cluster", stay=0.967), 700),
            ("hiccup15s", dict(scen="hiccup", hic=15.0), 700),
        ):
            R = {10: [], 100: [], 1000: []}
            Ds = []
            for rps in R:
                kk = dict(scen=sc)
                kk.update(kw)
                pc = None
                if sc == "boundary":
                    kk = dict(scen="plain")
                    pc = RATIO * 1e-3 + DELTA
                for _ in range(-(-M // (3 * 128))):
                    D = choose(sim(rng, 128, rps, stable_only=True, **kk))
                    Ds.append(D)
                    R[rps].append(
                        np.isfinite(judge_errors(sim(rng, 128, rps, pc=pc, **kk), D, 100.0))
                    )
            a = [np.concatenate(v) for v in R.values()]
            z = np.concatenate(a)
            u, c = np.unique(np.concatenate(Ds), return_counts=True)
            k, n = int(z.sum()), len(z)
            from scipy.stats import beta

            out.append((sc, k, n))
            print(
                "%s: %d of %d = %.2f %% (95 %% CI %.2f-%.2f) by rps %s blocks %s %.0fs"
                % (
                    sc,
                    k,
                    n,
                    100 * k / n,
                    100 * (beta.ppf(0.025, k, n - k + 1) if k else 0),
                    100 * beta.ppf(0.975, k + 1, n - k),
                    " ".join("%.2f" % (100 * x.mean()) for x in a),
                    dict(zip(u.tolist(), c.tolist())),
                    time.time() - t0,
                ),
                flush=True,
            )
    json.dump(out, open("%s.json" % cmd, "w"))


def c_latcand(N):
    t0 = time.time()
    rng = np.random.default_rng(41)
    N = N or 100

    def run(N, rps, w, shape, fac, sc):
        R = {"CDF bands": [], "tail LR": [], "judge": []}
        D = history_lat(rps, shape, sc, N)
        for a in range(0, N, 20):
            n = min(20, N - a)
            d = simlat(rng, n, rps, w, shape, fac, sc)
            c = lat_counts(d, seed_hist(rng, n, rps, shape))
            R["CDF bands"].append(band(d))
            R["tail LR"].append(lr_tail(c))
            R["judge"].append(judge_lat(c, D[a : a + n], 100.0))
        return {k: np.concatenate(v) for k, v in R.items()}

    for shape in ("logn", "bimodal"):
        for sc in ("plain", "bursty"):
            r = run(N, 100, ramp, shape, 1.0, sc)
            print(
                "null",
                shape,
                sc,
                "100 rps ramp |",
                " | ".join("%s %s %%" % (k, pct(np.isfinite(v))) for k, v in r.items()),
                "%.0fs" % (time.time() - t0),
                flush=True,
            )
    for shape in ("logn", "bimodal"):
        for w, rps in ((0.05, 100), (0.25, 1000)):
            for fac in (1.2, 1.5, 3.0):
                r = run(60, rps, const(w), shape, fac, "plain")
                print(
                    "delay",
                    shape,
                    "w%g %g rps x%g |" % (w, rps, fac),
                    " | ".join("%s %s/%s" % (k, q(v, 0.5), q(v, 0.9)) for k, v in r.items()),
                    "%.0fs" % (time.time() - t0),
                    flush=True,
                )


def c_extras(which):
    t0 = time.time()

    def fire(t):
        return "%s %% p50 %s p90 %s" % (pct(np.isfinite(t)), q(t, 0.5), q(t, 0.9))

    if "tol" in which:
        rng = np.random.default_rng(31)
        print("TOLERANCE: share of rollouts stopped, 10,000 rps, w 25 %, threshold 200")
        for pc in (1.05e-3, 1.2e-3, 1.5e-3, 2e-3, 2.5e-3, 5e-3):
            A = [sim(rng, 50, 10000, const(0.25), pc=pc) for _ in range(2)]
            L = np.full(50, 2)
            print(
                pc,
                " | ".join(
                    "ratio %g delta %g: %s"
                    % (r, d, fire(np.concatenate([judge_errors(a, L, 200.0, r, d) for a in A])))
                    for r, d in ((1, 0), (1.2, 0), (1, 1e-3), (1.2, 1e-3))
                ),
                "%.0fs" % (time.time() - t0),
                flush=True,
            )
    if "late" in which:
        rng = np.random.default_rng(32)
        print("LATE CHANGE at 900 s: delay; restarts on / off")
        for w, rps, pc in (
            (0.05, 100, 0.05),
            (0.05, 1000, 0.05),
            (0.05, 1000, 0.5),
            (0.25, 100, 0.01),
            (0.25, 1000, 0.01),
        ):
            d = sim(rng, 200, rps, const(w), pc=pc, on=900)
            o = []
            for tau, first in ((600.0, 0.5), (np.inf, 1.0)):
                a, b = groups(d)
                pl = plan(2, d["w"], rps)
                kw = dict(ratio=RATIO, delta=DELTA)
                h = (process(evalue(a, pl, **kw), pl, tau, first) >= 200) & (
                    process(evalue(b, pl, **kw), pl, tau, first) >= 10
                )
                o.append(first_hit(h, pl[2]) - 900)
            print(
                w,
                rps,
                pc,
                "restart %s/%s  none %s/%s"
                % (q(o[0], 0.5), q(o[0], 0.9), q(o[1], 0.5), q(o[1], 0.9)),
                flush=True,
            )
    if "bursty" in which:
        rng = np.random.default_rng(33)
        print("DETECTION IN A BURSTY SERVICE (block length chosen from its history)")
        for sc in ("mix", "hiccup"):
            for w, rps, pc in (
                (0.05, 100, 0.05),
                (0.05, 1000, 0.01),
                (0.05, 1000, 0.5),
                (0.25, 1000, 0.01),
                (0.25, 1000, 0.5),
            ):
                D = choose(sim(rng, 200, rps, scen=sc, stable_only=True))
                t = judge_errors(sim(rng, 200, rps, const(w), pc=pc, scen=sc), D, 200.0)
                u, c = np.unique(D, return_counts=True)
                print(
                    sc,
                    w,
                    rps,
                    pc,
                    fire(t),
                    dict(zip(u.tolist(), c.tolist())),
                    "%.0fs" % (time.time() - t0),
                    flush=True,
                )
    if "blocks" in which:
        rng = np.random.default_rng(34)
        print("BLOCK LENGTH (a scrape every 15 s forces 16) -> p50/p90")
        for w, rps, pc in (
            (0.05, 100, 0.05),
            (0.05, 1000, 0.01),
            (0.05, 1000, 0.5),
            (0.25, 1000, 0.01),
            (0.25, 1000, 0.5),
        ):
            d = sim(rng, 200, rps, const(w), pc=pc)
            print(
                w,
                rps,
                pc,
                " ".join(
                    "%d: %s/%s" % (L, q(t, 0.5), q(t, 0.9))
                    for L in (1,) + LADDER
                    for t in [judge_errors(d, np.full(200, L), 200.0)]
                ),
                flush=True,
            )
    if "peek" in which:
        rng = np.random.default_rng(35)
        print(
            "KAYENTA JUDGE LOOKED AT EVERY MINUTE from minute 10 (null): false alarms, vs at 10/20/30"
        )
        for w, rps in ((0.05, 100), (0.05, 1000), (0.25, 100), (0.25, 1000)):
            c, s = minute_rate(sim(rng, 400, rps, const(w)))
            print(
                w,
                rps,
                "errors: each minute %s %%, every ten %s %%"
                % (pct(np.isfinite(kayenta(c, s, range(10, 31)))), pct(np.isfinite(kayenta(c, s)))),
                flush=True,
            )
        a = [simlat(rng, 25, 100, const(0.05)) for _ in range(8)]
        c = np.concatenate([minute_q(d["hc"]) for d in a])
        s = np.concatenate([minute_q(d["hs"]) for d in a])
        print(
            "latency p95, 100 rps, w 5 %%: each minute %s %%, every ten %s %%"
            % (pct(np.isfinite(kayenta(c, s, range(10, 31)))), pct(np.isfinite(kayenta(c, s)))),
            flush=True,
        )
    if "weight" in which:
        rng = np.random.default_rng(36)
        print(
            "EXPOSURE FROM THE CONFIGURED WEIGHT instead of counted requests; true share 8 % where 5 % is configured (DNS), null, no tolerance / default tolerance"
        )
        for rps in (100, 1000):
            d = sim(rng, 400, rps, const(0.08), p0=5e-3)
            L = np.full(400, 2)
            e = dict(d)
            n = d["nc"].sum(2, keepdims=True) + d["ns"].sum(2, keepdims=True)
            e["nc"] = (0.05 * n).astype(np.float32)
            e["ns"] = (0.95 * n / 10 * np.ones(10)).astype(np.float32)
            print(
                rps,
                "counted: %s %% / %s %%   configured: %s %% / %s %%"
                % tuple(
                    pct(np.isfinite(judge_errors(x, L, 100.0, r, dl)))
                    for x in (d, e)
                    for r, dl in ((1, 0), (RATIO, DELTA))
                ),
                flush=True,
            )
    if "host" in which:
        rng = np.random.default_rng(37)
        print("HOST BAR 0 / 3 / 5 / 10 / 30, threshold 200, blocks of 2 s")

        def bars(d):
            a, b = groups(d)
            pl = plan(2, d["w"], d["rps"])
            kw = dict(ratio=RATIO, delta=DELTA)
            A = process(evalue(a, pl, **kw), pl)
            B = process(evalue(b, pl, **kw), pl)
            return [first_hit((A >= 200) & (B >= x), pl[2]) for x in (0, 3, 5, 10, 30)]

        for w in (0.05, 0.25):
            for rps in (1, 10, 100):
                r = [
                    np.concatenate(x)
                    for x in zip(
                        *[bars(sim(rng, 200, rps, const(w), scen="badhost")) for _ in range(4)]
                    )
                ]
                print(
                    "canary on a bad host, false %%: w%g %g rps" % (w, rps),
                    " / ".join(pct(np.isfinite(x)) for x in r),
                    flush=True,
                )
        for w, rps, pc in (
            (0.05, 1, 0.05),
            (0.05, 1, 0.5),
            (0.05, 10, 0.05),
            (0.05, 10, 0.5),
            (0.05, 100, 0.01),
            (0.25, 1, 0.05),
            (0.25, 10, 0.05),
            (0.25, 100, 0.01),
        ):
            r = bars(sim(rng, 300, rps, const(w), pc=pc))
            print(
                "p50/p90 (missed %%): w%g %g rps ->%g" % (w, rps, pc),
                " / ".join("%s,%s (%s)" % (q(x, 0.5), q(x, 0.9), pct(np.isinf(x))) for x in r),
                flush=True,
            )
    print("%.0f s" % (time.time() - t0))


def c_verify():
    """exact expectation of one vote at the edge of the null: independent errors, bursts (geometric,
    mean 5), binomial with odds ratio
    """
    from scipy.stats import poisson, binom

    def pmf(mean, batch):
        n = int(mean + 12 * np.sqrt(mean * batch * 2) + 40 * batch)
        x = np.arange(n)
        if batch == 1:
            return x, poisson.pmf(x, mean)
        lam = mean / batch
        q_ = 1 - 1 / batch
        f = np.r_[0, (1 - q_) * q_ ** np.arange(n - 1)]
        g = np.zeros(n)
        g[0] = np.exp(-lam)
        j = np.arange(n)
        for i in range(1, n):
            g[i] = lam / i * np.dot(j[1 : i + 1] * f[1 : i + 1], g[i - 1 :: -1][:i])
        return x, g

    for batch in (1, 5):
        w = []
        for R in (1.0, 1.2, 2.0):
            for d in (0, 1e-3, 1e-2):
                for nc in (1, 10, 100, 1000):
                    for r in (0.5, 1, 3, 19, 99):
                        for p in (1e-4, 1e-3, 1e-2, 0.1):
                            if nc * r * p > 150 or nc * (R * p + d) > 150:
                                continue
                            xc, a = pmf(nc * (R * p + d), batch)
                            xs, b = pmf(nc * r * p, batch)
                            w.append(
                                np.einsum(
                                    "i,j,ijk->k",
                                    a,
                                    b,
                                    votes(
                                        xc[:, None].astype(float),
                                        np.float64(nc),
                                        xs[None].astype(float),
                                        np.float64(nc * r),
                                        R,
                                        d,
                                    ),
                                ).max()
                            )
        print("bursts of mean", batch, ":", len(w), "cells, largest E[e] =", max(w))
    for odds in (False, True):
        w = []
        for R in (1.0, 1.2, 2.0):
            for nc in (1, 2, 5, 20, 100):
                for r in (1, 3, 19):
                    for p in (1e-3, 0.01, 0.05, 0.1, 0.2, 0.3, 0.5):
                        o = R * p / (1 - p)
                        pc = o / (1 + o) if odds else R * p
                        ns = nc * r
                        if pc > 1:
                            continue
                        xc, xs = np.arange(nc + 1), np.arange(ns + 1)
                        w.append(
                            (
                                np.einsum(
                                    "i,j,ijk->k",
                                    binom.pmf(xc, nc, pc),
                                    binom.pmf(xs, ns, p),
                                    votes(
                                        xc[:, None].astype(float),
                                        np.float64(nc),
                                        xs[None].astype(float),
                                        np.float64(ns),
                                        R,
                                    ),
                                ).max(),
                                R,
                                nc,
                                r,
                                p,
                            )
                        )
        print(
            "binomial, ratio read as",
            "odds ratio" if odds else "rate ratio",
            ": largest E[e] =",
            max(w),
        )


if __name__ == "__main__":
    a = sys.argv[1:] + [None] * 3
    cmd = a[0]

    def num(x, d):
        return int(x) if x else d

    if cmd == "compare":
        SKIP = num(a[3], 0)
        c_compare(a[1], num(a[2], 300))
    elif cmd == "verify":
        c_verify()
    elif cmd in ("cand", "type1"):
        c_more(cmd, num(a[1], 300))
    elif cmd == "latcand":
        c_latcand(num(a[1], 100))
    elif cmd == "extras":
        c_extras(
            [x for x in a[1:] if x] or ["tol", "late", "bursty", "blocks", "peek", "weight", "host"]
        )
    else:
        print(__doc__)
