"""Scheduled jobs: their calendar, their states, and the monitor of all jobs.

Each step builds on those before it:

1. ``starts`` gives a request its due time, by the ``calendar``.
2. ``rules``, ``standbys`` and ``off_schedule`` judge a schedule's ``records``, ``moves`` compares
   the schedules, and ``states`` sums them up. ``monitor`` caches the result for each job.
3. ``problems`` lists a job's findings by precedence, with their ``causes`` and its ``instability``.
4. ``changes`` compares the findings with those of the ``past``, apart from open ``takeovers``.
   ``news`` collects the changes of all jobs, with each of the machines' ``absences`` once.
5. ``words`` explains a finding from one of the ``views``.
"""
