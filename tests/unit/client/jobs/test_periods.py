"""Period labels are equal on all machines for one scheduled time, and differ for the next time."""

import subprocess
import sys
import time
from datetime import UTC, datetime, timedelta, timezone
from importlib.resources import files
from zoneinfo import ZoneInfo

import pytest
from dateutil import tz

from gorilla.client import periods
from gorilla.client.periods import label_of, parse_period, parse_zone, zone_name

ZONES = ["Europe/Berlin", "Europe/London", "America/Santiago", "Australia/Lord_Howe"]
"""Santiago changes its clocks at midnight, and Lord Howe by half an hour."""

YEAR = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("period", "moment", "label"),
    [
        ("1d", "2026-12-26T00:00:00+01:00", "2026-12-26"),
        ("1d", "2026-12-26T23:59:59+01:00", "2026-12-26"),
        ("1d", "2026-12-25T23:59:59.9+01:00", "2026-12-26"),  # a scheduler that is early
        ("1w", "2026-12-27T23:00:00+01:00", "2026-12-21"),
        ("1w", "2026-12-28T00:00:00+01:00", "2026-12-28"),
        ("6h", "2026-12-26T11:59:00+01:00", "2026-12-26T06:00"),
        ("1h", "2026-12-26T00:30:00+01:00", "2026-12-25T23:00Z"),
        (timedelta(minutes=15), "2026-12-26T10:29:00+01:00", "2026-12-26T09:15Z"),
        (10, "2026-12-26T10:29:19+01:00", "2026-12-26T09:29:10Z"),
    ],
)
def test_a_period_label_names_the_start_of_the_period(period, moment, label):
    assert label_of(period, datetime.fromisoformat(moment), "Europe/Berlin") == label


@pytest.mark.parametrize("name", ZONES)
def test_nightly_job_has_one_label_per_night_across_clock_changes(name):
    zone = ZoneInfo(name)
    for hour, minute in [(0, 0), (1, 30), (2, 30), (23, 30)]:
        for day in range(365):
            wall = (YEAR + timedelta(days=day)).replace(hour=hour, minute=minute, tzinfo=zone)
            # Cron runs a skipped time just after the change, and may run a repeated time twice.
            is_double = wall.utcoffset() > wall.replace(fold=1).utcoffset()
            for moment in {wall.replace(fold=fold).astimezone(UTC) for fold in {0, is_double}}:
                assert label_of(86_400, moment, zone) == wall.date().isoformat()


def test_hourly_job_gets_two_labels_for_the_hour_that_repeats_in_autumn():
    hours = [datetime(2026, 10, 25, hour, tzinfo=UTC) for hour in (0, 1)]

    assert len({label_of("1h", hour, "Europe/Berlin") for hour in hours}) == 2


def test_a_job_every_six_hours_misses_no_run_when_summer_time_begins():
    runs = [datetime(2026, 3, 29, h, tzinfo=ZoneInfo("Europe/London")) for h in (0, 6, 12, 18)]

    assert len({label_of("6h", run, "Europe/London") for run in runs}) == 4


def test_machines_in_different_zones_compute_the_same_labels(monkeypatch):
    nightly, hourly, moment = set(), set(), datetime(2026, 12, 26, 23, tzinfo=UTC)
    try:
        for name in ("Asia/Tokyo", "America/Los_Angeles", "Asia/Kolkata"):
            monkeypatch.setenv("TZ", name)
            time.tzset()
            nightly.add(label_of("1d", datetime(2026, 12, 26, 2, tzinfo=ZoneInfo(name))))
            hourly.add(label_of("1h", moment))
    finally:
        monkeypatch.undo()
        time.tzset()

    assert (nightly, hourly) == ({"2026-12-26"}, {"2026-12-26T23:00Z"})


@pytest.mark.parametrize("period", ["7m", "25h", "0", "0.5", "29d", -60, float("nan"), 1e400])
def test_period_that_neither_divides_a_day_nor_is_whole_days_is_refused(period):
    with pytest.raises(ValueError, match="must divide a day"):
        parse_period(period)


@pytest.mark.parametrize("name", ["Berlin", "", "Europe", "../zones", "+01:00"])
def test_an_unknown_time_zone_is_refused_with_an_example(name):
    with pytest.raises(ValueError, match="Europe/Berlin"):
        parse_zone(name)


@pytest.mark.parametrize(
    ("read", "text", "remedy"),
    [
        (parse_zone, "europe/berlin", "write Europe/Berlin$"),
        (parse_zone, "New York", "write America/New_York$"),
        (parse_zone, "GMT-5", r"5 h behind UTC all year, write Etc/GMT\+5,"),
        (parse_zone, "utc+02", "2 h ahead of UTC all year, write Etc/GMT-2,"),
        (parse_period, "daily", "write 1d, not daily"),
        (parse_period, "@hourly", "write 1h, not @hourly"),
    ],
)
def test_misspelled_time_zone_or_period_is_refused_with_a_suggested_correction(read, text, remedy):
    with pytest.raises(ValueError, match=remedy):
        read(text)


@pytest.fixture
def set_machine_zone(monkeypatch):
    def set_zone(variable: str) -> None:
        monkeypatch.setenv("TZ", variable)
        time.tzset()

    yield set_zone
    monkeypatch.undo()
    time.tzset()


def zone_file(name: str):
    return files("tzdata").joinpath("zoneinfo", name)


@pytest.mark.parametrize(
    ("variable", "name"),
    [
        ("Europe/Berlin", "Europe/Berlin"),
        (":Asia/Tokyo", "Asia/Tokyo"),
        (f":{zone_file('America/Santiago')}", "America/Santiago"),
        ("", "UTC"),
        ("Nowhere/Land", "UTC"),  # as the C library takes it
        ("AAA+12", "Etc/GMT+12"),
        ("JST-9", "Etc/GMT-9"),
    ],
)
def test_machine_time_zone_is_resolved_to_an_iana_name(variable, name, set_machine_zone):
    set_machine_zone(variable)

    assert zone_name(None) == name


def test_misnamed_time_zone_file_is_identified_by_its_utc_offsets(tmp_path, set_machine_zone):
    """Helsinki has the same offsets as Cairo on most days, and changes them on other days."""
    mounted = tmp_path / "zoneinfo" / "Europe" / "Helsinki"
    mounted.parent.mkdir(parents=True)
    mounted.write_bytes(zone_file("Africa/Cairo").read_bytes())
    set_machine_zone(str(mounted))

    assert zone_name(None) == "Africa/Cairo"


def test_zone_that_is_mounted_over_the_file_of_utc_gets_its_own_name(tmp_path):
    covered = tmp_path / "zoneinfo" / "Etc" / "UTC"
    covered.parent.mkdir(parents=True)
    covered.write_bytes(zone_file("Asia/Kolkata").read_bytes())
    (covered.parents[1] / "zone1970.tab").write_bytes(zone_file("zone1970.tab").read_bytes())
    program = """
from gorilla.client.periods import parse_zone, zone_name
print(zone_name(None), zone_name(parse_zone("Etc/UTC")))
"""
    variables = {"TZ": f":{covered}", "PYTHONTZPATH": str(covered.parents[1])}

    names = subprocess.check_output([sys.executable, "-c", program], env=variables)

    assert names == b"Asia/Kolkata UTC\n"


@pytest.mark.parametrize(("file", "name"), [("Europe/Berlin", "Europe/Berlin"), ("none", "UTC")])
def test_name_of_the_machines_own_zone_ignores_tz(file, name, set_machine_zone, monkeypatch):
    monkeypatch.setattr(periods, "_LOCALTIME_PATH", str(zone_file(file)))
    set_machine_zone("Asia/Tokyo")

    assert periods.machine_zone_name() == name


@pytest.mark.parametrize("variable", ["AAA+1:07", "CET-1CEST,M3.5.0/2:10,M10.5.0/3"])
def test_a_local_time_zone_without_an_iana_name_is_rejected(variable, set_machine_zone):
    set_machine_zone(variable)

    with pytest.raises(ValueError, match="give one, like Europe/Berlin"):
        zone_name(None)


def test_whole_hour_offset_is_named_without_a_time_zone_database():
    program = """
import sys
sys.modules["tzdata"] = None
from gorilla.client.periods import zone_name
print(zone_name(None))
"""
    variables = {"TZ": "AAA-3", "PYTHONTZPATH": ""}

    assert subprocess.check_output([sys.executable, "-c", program], env=variables) == b"Etc/GMT-3\n"


@pytest.mark.parametrize(
    ("zone", "names"),
    [
        (UTC, ["UTC"]),
        (ZoneInfo("Australia/Lord_Howe"), ["Australia/Lord_Howe"]),
        (timezone(timedelta(hours=-5)), ["Etc/GMT+5"]),
        (timezone(timedelta(hours=5, minutes=45)), ["Asia/Kathmandu", "Asia/Katmandu"]),
        (tz.gettz("Asia/Tokyo"), ["Asia/Tokyo"]),
    ],
    ids=str,
)
def test_any_tzinfo_is_resolved_to_an_iana_name(zone, names):
    assert zone_name(zone) in names
