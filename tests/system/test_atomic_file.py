"""A new file takes the place of an old one: its bytes, its permissions, its owner, and where nothing can be replaced."""

from __future__ import annotations

import errno
import os
import shutil
import stat
import struct
import subprocess
import sys
from pathlib import Path
from unittest import SkipTest, mock

from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import new_folder
from txserf.system.atomic_file import AtomicWriter


class NewFileTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.path = new_folder(self) / "file"

    def write(self, content: bytes, mode: int | None = None) -> None:
        new = AtomicWriter(self.path, content, mode)
        self.assertTrue(new.differs)
        new.replace()
        new.discard()
        self.assertEqual(self.path.read_bytes(), content)
        self.assertEqual(os.listdir(self.path.parent), ["file"])

    def mode(self) -> int:
        return stat.S_IMODE(self.path.stat().st_mode)

    def test_it_has_the_permissions_that_are_given_else_those_of_the_old_one(self) -> None:
        self.write(b"1")
        self.assertEqual(self.mode(), 0o644)
        self.path.chmod(0o640)
        self.write(b"2")
        self.assertEqual(self.mode(), 0o640)
        self.write(b"3", 0o600)
        self.assertEqual(self.mode(), 0o600)

    def test_it_gets_the_owner_of_the_old_one(self) -> None:
        self.write(b"1")
        given: list[tuple[int, int]] = []
        old = self.path.stat()
        with mock.patch("os.fchown", lambda fd, user, group: given.append((user, group))):
            with mock.patch("os.fstat", return_value=mock.Mock(st_uid=12345, st_gid=12345)):
                self.write(b"3")
        self.assertEqual(given, [(old.st_uid, old.st_gid)])

    def test_one_that_is_dropped_or_has_the_same_bytes_leaves_the_old_one(self) -> None:
        self.write(b"1")
        old = self.path.stat()
        dropped = AtomicWriter(self.path, b"2", None)
        dropped.discard()
        dropped.discard()
        same = AtomicWriter(self.path, b"1", 0o600)
        same.discard()
        self.assertFalse(same.differs)
        self.assertEqual((self.path.stat().st_ino, self.mode()), (old.st_ino, 0o644))
        self.assertEqual(os.listdir(self.path.parent), ["file"])

    def test_it_has_the_acl_of_the_old_one_and_not_that_of_the_folder(self) -> None:
        def readable_by(user: int) -> bytes:
            # Linux's format: a version, and entries for owner, user, group, mask and others.
            entries = [(1, 6, -1), (2, 4, user), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
            return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries)

        acl = "system.posix_acl_access"
        self.write(b"1")
        try:
            os.setxattr(self.path.parent, "system.posix_acl_default", readable_by(1001))
        except (AttributeError, OSError):
            raise SkipTest("this file system has no ACLs") from None
        self.write(b"2")
        self.assertNotIn(acl, os.listxattr(self.path))
        os.setxattr(self.path, acl, readable_by(1002))
        self.write(b"3")
        self.assertEqual(os.getxattr(self.path, acl), readable_by(1002))

    def test_a_link_stays_and_what_it_leads_to_is_replaced(self) -> None:
        target = new_folder(self) / "target"
        self.path.symlink_to(target)
        for content in (b"1", b"2"):  # a target that is not there yet, and one that is
            self.write(content)
            self.assertTrue(self.path.is_symlink())
            self.assertEqual(os.listdir(target.parent), ["target"])

    def test_where_it_can_not_be_written_the_old_one_stays_and_nothing_else(self) -> None:
        self.write(b"1")
        for function in ("fsync", "replace"):
            with mock.patch(f"os.{function}", side_effect=OSError(28, "No space left on device")):
                with self.assertRaisesRegex(OSError, "No space"):
                    new = AtomicWriter(self.path, b"2", None)
                    self.addCleanup(new.discard)
                    new.replace()
            if function == "replace":
                new.discard()
            self.assertEqual(
                (self.path.read_bytes(), os.listdir(self.path.parent)), (b"1", ["file"])
            )

    def test_what_is_no_file_is_not_replaced(self) -> None:
        os.mkfifo(self.path)
        with self.assertRaisesRegex(OSError, "it is a FIFO"):
            AtomicWriter(self.path, b"1", None)

    def test_two_programs_can_write_the_same_file_at_the_same_time(self) -> None:
        new = [AtomicWriter(self.path, content, None) for content in (b"1", b"2")]
        for each, content in zip(new, (b"1", b"2"), strict=True):
            self.assertEqual(Path(each.path).read_bytes(), content)
            each.replace()
            each.discard()
            self.assertEqual(self.path.read_bytes(), content)
        self.assertEqual(os.listdir(self.path.parent), ["file"])


_WRITE = """
import sys
import tempfile
from pathlib import Path
from txserf.system.atomic_file import AtomicWriter

new = AtomicWriter(Path(sys.argv[1]), b"new", None)
assert Path(new.path).read_bytes() == b"new"
new.replace()
new.discard()
assert not Path(new.path).exists()
"""


class InPlaceTests(SynchronousTestCase):
    """Where a file can't be replaced, it is written in place, and keeps its owner and permissions."""

    def setUp(self) -> None:
        self.folder = new_folder(self)
        self.folder.chmod(0o755)
        self.path = self.folder / "file"
        self.path.write_bytes(b"old, and longer")
        self.path.chmod(0o666)

    def assert_written(self, old: os.stat_result) -> None:
        new = self.path.stat()
        self.assertEqual(self.path.read_bytes(), b"new")
        self.assertEqual(
            (new.st_ino, new.st_uid, new.st_mode), (old.st_ino, old.st_uid, old.st_mode)
        )
        self.assertEqual(os.listdir(self.folder), ["file"])

    def write_in_namespace(self, mounts: str) -> None:
        """Write the file where *mounts*, a command line, has mounted something."""
        unshare = shutil.which("unshare")
        if (
            unshare is None
            or subprocess.run([unshare, "-rm", "true"], capture_output=True).returncode
        ):
            raise SkipTest("no mount namespace can be made here")
        before = self.path.stat()
        script = f'set -e; cd "$1"; {mounts}; cd "$2"; exec "$3" -c "$4" "$1/file"'
        arguments = (str(self.folder), str(Path(__file__).parents[2]), sys.executable, _WRITE)
        subprocess.run([unshare, "-rm", "sh", "-c", script, "sh", *arguments], check=True)
        self.assert_written(before)

    def test_a_mount_point_in_a_folder_that_is_read_only(self) -> None:
        self.write_in_namespace(
            "mount --bind . .; mount --bind file file; mount -o remount,bind,ro ."
        )

    def test_a_file_in_a_folder_that_the_user_may_not_write(self) -> None:
        before = self.path.stat()
        if os.geteuid() == 0:
            os.seteuid(65534)
            self.addCleanup(os.seteuid, 0)
        else:
            self.folder.chmod(0o555)
            self.addCleanup(self.folder.chmod, 0o755)
        new = AtomicWriter(self.path, b"new", None)
        new.replace()
        new.discard()
        self.assert_written(before)

    def test_a_file_of_another_user_in_a_folder_for_all(self) -> None:
        before = self.path.stat()
        with mock.patch("os.fstat", return_value=mock.Mock(st_uid=12345, st_gid=12345)):
            with mock.patch("os.fchown", side_effect=PermissionError(1, "Operation not permitted")):
                new = AtomicWriter(self.path, b"new", None)
        new.replace()
        new.discard()
        self.assert_written(before)

    def test_a_full_disk_leaves_the_old_content(self) -> None:
        new = AtomicWriter(self.path, b"new", None)
        with (
            mock.patch("os.replace", side_effect=OSError(errno.EBUSY, "Device or resource busy")),
            mock.patch(
                "os.posix_fallocate", side_effect=OSError(errno.ENOSPC, "No space left on device")
            ),
        ):
            self.assertRaises(OSError, new.replace)
        new.discard()
        self.assertEqual(self.path.read_bytes(), b"old, and longer")

    def test_it_gets_the_permissions_that_are_given(self) -> None:
        new = AtomicWriter(self.path, b"new", 0o600)
        with mock.patch("os.replace", side_effect=OSError(errno.EBUSY, "Device or resource busy")):
            new.replace()
        self.assertEqual(stat.S_IMODE(self.path.stat().st_mode), 0o600)

    def test_a_file_that_only_another_user_may_write_is_not_taken_from_that_user(self) -> None:
        if os.geteuid() != 0:
            raise SkipTest("only root can act as two users")
        self.path.chmod(0o644)
        self.folder.chmod(0o777)
        os.seteuid(65534)
        self.addCleanup(os.seteuid, 0)
        with mock.patch("os.access", return_value=False):  # It ignores the effective user.
            new = AtomicWriter(self.path, b"new", None)
        self.addCleanup(new.discard)
        self.assertRaises(PermissionError, new.replace)
        self.assertEqual(self.path.stat().st_uid, 0)
