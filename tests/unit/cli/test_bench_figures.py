"""Latencies are counted in bounded memory, and every quantile is accurate to 1 %."""

import math

import pytest
from hypothesis import given, strategies as st

from gorilla.cli.bench import QUANTILES, LatencyHistogram, ResultCollector

LENGTHS = st.lists(st.floats(1e-6, 900.0), min_size=1, max_size=200)


def make_histogram(lengths):
    latencies = LatencyHistogram()
    for one in lengths:
        latencies.record(one)
    return latencies


@given(LENGTHS, st.sampled_from(QUANTILES))
def test_a_quantile_is_within_one_percent_and_never_underestimated(lengths, part):
    exact = sorted(lengths)[math.ceil(part * len(lengths)) - 1]

    told = make_histogram(lengths).quantile(part)

    assert exact * 0.999999 <= told <= exact * 1.0101


@given(LENGTHS, LENGTHS)
def test_merging_two_histograms_equals_recording_both_samples(some, others):
    added = make_histogram(some)
    added.add(make_histogram(others))

    both = make_histogram(some + others)
    assert added.count == both.count
    assert added.total_s == pytest.approx(both.total_s)
    assert [added.quantile(p) for p in (*QUANTILES, 1)] == [
        both.quantile(p) for p in (*QUANTILES, 1)
    ]


def test_maximum_is_exact_and_no_quantile_exceeds_it():
    latencies = make_histogram([0.010, 0.0101, 0.0102])

    assert latencies.max_s == 0.0102
    assert latencies.quantile(1) == 0.0102
    assert latencies.quantile(0.999) == 0.0102


def test_durations_out_of_range_land_in_the_first_or_last_bucket():
    latencies = make_histogram([0.0, -1.0, 1e9])

    assert latencies.count == 3
    assert latencies.quantile(0.5) <= 1e-6
    assert latencies.quantile(1) == 1e9
    assert latencies.total_s == 1e9


def test_result_without_operations_is_all_zeros():
    figures = ResultCollector().build_result("acquire-release", 8, 2.0)

    assert (figures.operations, figures.per_second, figures.p999_ms) == (0, 0.0, 0.0)


def test_warm_up_latencies_are_excluded_but_its_failures_are_counted():
    tally = ResultCollector()
    tally.record_success(5.0)
    tally.record_failure("no_quorum")
    tally.counting = True
    tally.record_success(0.001)
    tally.record_success(0.003)
    tally.record_failure("no_quorum")
    tally.record_failure("lock_held")

    figures = tally.build_result("contended", 8, 2.0, complete=False)

    assert (figures.operations, figures.per_second, figures.max_ms) == (2, 1.0, 3.0)
    assert figures.p50_ms == pytest.approx(1.0, rel=0.01)
    assert figures.errors == {"lock_held": 1, "no_quorum": 2}
    assert not figures.complete
