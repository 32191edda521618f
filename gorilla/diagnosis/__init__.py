"""What is wrong with a cluster, from what its nodes say, without any I/O.

``troubles`` judges and words each trouble. ``checks`` makes ``findings`` of them, with a grade and
a remedy, for ``gorilla doctor``, the API and the page.
"""
