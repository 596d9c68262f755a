from django.db import models


class Note(models.Model):
    key = models.SlugField(unique=True)
    attachment = models.FileField()
